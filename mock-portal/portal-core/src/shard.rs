//! Maps clusters, tokens, agents and operations to shards.
//!
//! All data of a cluster is in one shard, chosen by the cluster ID. IDs and tokens that the portal
//! generates contain their shard number as two hex digits after the prefix, so routing a request
//! needs no shared table. Any other ID maps to an arbitrary shard, where it is not found.

use protocol::id::{AgentId, ClusterId, EnrollmentToken, OperationId};
use rand_core::Rng;

/// The number of shards in a portal, 1 to 256.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shards(u16);

impl Shards {
    /// Clamps `count` to the range 1 to 256.
    pub const fn new(count: u16) -> Self {
        match count {
            0 => Self(1),
            1..=256 => Self(count),
            _ => Self(256),
        }
    }

    pub const fn count(self) -> usize {
        self.0 as usize
    }

    pub(crate) fn of_cluster(self, cluster: &ClusterId) -> usize {
        // 32-bit FNV-1a spreads names that differ only in their last digits, and is the same on
        // every machine.
        let hash = cluster
            .as_str()
            .bytes()
            .fold(FNV_OFFSET_BASIS, |hash, byte| {
                (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME)
            });
        hash as usize % self.count()
    }

    pub(crate) fn of_agent(self, agent: &AgentId) -> usize {
        self.parse_shard(agent.as_str(), AGENT_PREFIX)
    }

    pub(crate) fn of_operation(self, operation: &OperationId) -> usize {
        self.parse_shard(operation.as_str(), OPERATION_PREFIX)
    }

    pub(crate) fn of_token(self, token: &EnrollmentToken) -> usize {
        self.parse_shard(token.expose(), TOKEN_PREFIX)
    }

    fn parse_shard(self, id: &str, prefix: &str) -> usize {
        let digits = id.strip_prefix(prefix).and_then(|rest| rest.get(..2));
        digits
            .and_then(|digits| usize::from_str_radix(digits, 16).ok())
            .unwrap_or(0)
            % self.count()
    }
}

impl Default for Shards {
    fn default() -> Self {
        Self(16)
    }
}

const AGENT_PREFIX: &str = "agt_";
const OPERATION_PREFIX: &str = "op_";
const TOKEN_PREFIX: &str = "pbxe_";

/// The number of random characters, of five bits each, in an ID and in a token or secret.
const ID_CHARS: usize = 16;
const SECRET_CHARS: usize = 32;

const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
const FNV_PRIME: u32 = 0x0100_0193;

/// Crockford's base 32, which omits letters that look like digits.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// Generates an agent ID with 80 random bits.
pub(crate) fn mint_agent(shard: usize, rng: &mut impl Rng) -> AgentId {
    AgentId::new(mint(AGENT_PREFIX, shard, ID_CHARS, rng))
        .expect("the prefix, hex digits and base 32 are valid in an ID")
}

/// Generates an operation ID with 80 random bits.
pub(crate) fn mint_operation(shard: usize, rng: &mut impl Rng) -> OperationId {
    OperationId::new(mint(OPERATION_PREFIX, shard, ID_CHARS, rng))
        .expect("the prefix, hex digits and base 32 are valid in an ID")
}

/// Generates a token with 160 random bits.
pub(crate) fn mint_token(shard: usize, rng: &mut impl Rng) -> EnrollmentToken {
    EnrollmentToken::new(mint(TOKEN_PREFIX, shard, SECRET_CHARS, rng))
        .expect("the prefix, hex digits and base 32 contain no control characters")
}

/// Generates a cluster secret with 160 random bits.
pub(crate) fn mint_secret(rng: &mut impl Rng) -> String {
    let mut secret = String::new();
    push_random(&mut secret, SECRET_CHARS, rng);
    secret
}

fn mint(prefix: &str, shard: usize, length: usize, rng: &mut impl Rng) -> String {
    let mut id = format!("{prefix}{shard:02x}");
    push_random(&mut id, length, rng);
    id
}

fn push_random(text: &mut String, length: usize, rng: &mut impl Rng) {
    let mut bytes = [0; SECRET_CHARS];
    rng.fill_bytes(&mut bytes[..length]);
    text.extend(
        bytes[..length]
            .iter()
            .map(|byte| char::from(ALPHABET[usize::from(byte & 31)])),
    );
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng as _;

    use super::*;

    #[test]
    fn generated_ids_encode_their_shard() {
        let mut rng = ChaCha20Rng::from_seed([7; 32]);
        for shards in [Shards::new(1), Shards::default(), Shards::new(256)] {
            for shard in 0..shards.count() {
                assert_eq!(shards.of_agent(&mint_agent(shard, &mut rng)), shard);
                assert_eq!(shards.of_operation(&mint_operation(shard, &mut rng)), shard);
                assert_eq!(shards.of_token(&mint_token(shard, &mut rng)), shard);
            }
        }
    }

    #[test]
    fn unknown_ids_map_to_valid_shard() {
        for id in ["x", "agt_", "agt_z", "agt_zz", "agt_ff01", "0f", "agt_-1"] {
            assert!(
                Shards::default().of_agent(&AgentId::new(id).unwrap()) < 16,
                "{id}"
            );
        }
        assert!(Shards::default().of_token(&EnrollmentToken::new("pbxe_é").unwrap()) < 16);
    }

    #[test]
    fn similar_cluster_ids_spread_across_shards() {
        let shards = Shards::default();
        let mut counts = vec![0; shards.count()];
        for number in 1..=1000 {
            counts[shards.of_cluster(&ClusterId::new(format!("clu_steady-{number}")).unwrap())] +=
                1;
        }
        assert!(
            counts.iter().all(|count| (30..=100).contains(count)),
            "{counts:?}"
        );
    }
}
