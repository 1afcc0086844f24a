//! The rules in force, and whom they strike.
//!
//! Whether a rule strikes follows from the seed, the rule's name, the agent's node and the number of that node's request
//! since the rule came into force, and from nothing else: one agent alone and the same one among a thousand meet the same
//! faults, however the others' requests lie between.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use foldhash::fast::FixedState;
use protocol::endpoint::Endpoint;
use protocol::id::AgentId;
use protocol::pbx::operation::Step;
use serde_json::Value;
use twox_hash::XxHash3_64;

use super::{Fault, FaultRule, Injection, Lasting, Names, Site, When};
use crate::share::Share;

/// The most rules that are kept at a time, those included that are over.
pub const RULES_MAX: usize = 1_000;

/// The rules in force, and how often each has struck.
#[derive(Debug, Clone, Default)]
pub struct Board {
    seed: u64,
    last: u64,
    rules: Vec<InForce>,
    /// What each node has met of each rule, in the order of the rules. They lie together, since a request meets all of them.
    met: HashMap<Whom, Vec<Met>, FixedState>,
    /// The scenario's cluster and node names for agents whose tokens give them other names.
    aliases: HashMap<Whom, (String, String), FixedState>,
}

/// The number of a rule at its board, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FaultId(pub u64);

/// A rule at a board.
#[derive(Debug, Clone)]
pub struct InForce {
    /// Its number.
    pub id: FaultId,
    /// The rule.
    pub rule: Arc<FaultRule>,
    /// The rule, as it was written.
    pub written: Value,
    /// Since when, by the clock that the board is asked by.
    pub since_ms: u64,
    /// The first moment in which it can strike.
    from_ms: u64,
    /// The first after its end.
    until_ms: Option<u64>,
    /// How often it has struck.
    pub struck: u64,
    /// What all that is drawn for it follows from: the board's seed and its name.
    seed: u64,
    taken_back: TakenBack,
}

/// Whether somebody has taken a rule back: what it still holds is to be let go then. A rule whose time is over has not been.
#[derive(Debug, Clone, Default)]
pub struct TakenBack(Arc<AtomicBool>);

impl TakenBack {
    /// Whether it is so by now.
    pub fn is_so(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// One is the other if they are about the same rule.
impl PartialEq for TakenBack {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A node, as draws know it.
type Whom = u64;

/// What a node has met of a rule.
#[derive(Debug, Clone, Copy, Default)]
struct Met {
    /// How many of its requests the rule could have struck.
    requests: u64,
    /// How many it has.
    struck: u64,
}

/// What is drawn.
#[derive(Debug, Clone, Copy)]
enum Draw {
    /// Whether a node is of the share that a rule is about.
    Share,
    /// Whether a request is struck.
    Whether,
    /// What a fault leaves to chance.
    How,
}

/// Something that a fault can strike.
#[derive(Debug, Clone, Copy)]
pub struct Meeting<'a> {
    /// What it is.
    pub site: Site,
    /// Whose it is, as far as that is known.
    pub who: Who<'a>,
    /// Of a request: where it goes, if anywhere.
    pub endpoint: Option<Endpoint>,
    /// Of a task: the step of an operation that it is, if it is one.
    pub step: Option<Step>,
    /// When.
    pub at_ms: u64,
}

/// An agent, as far as it is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Who<'a> {
    /// Its identity.
    pub agent: Option<&'a AgentId>,
    /// Its node's name.
    pub node: Option<&'a str>,
    /// Its cluster.
    pub cluster: Option<&'a str>,
}

/// A rule has struck. Whoever finds that it has changed nothing gives it back: [`Board::spare`].
#[derive(Debug, Clone)]
pub struct Struck {
    /// The rule; what its fault leaves to chance of its place is drawn.
    pub rule: Arc<FaultRule>,
    /// Since when the rule is in force.
    pub since_ms: u64,
    /// What is left to chance in it: a number from 0 to 1.
    pub draw: f64,
    /// Whether the rule was taken back since.
    pub taken_back: TakenBack,
    whom: Whom,
}

impl Board {
    /// An empty one. The same seed and the same requests give the same faults.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    /// One with these rules in force, of which there are at most [`RULES_MAX`].
    pub fn with(seed: u64, rules: &[Injection], at_ms: u64) -> Self {
        let mut board = Self::new(seed);
        for injection in rules.iter().take(RULES_MAX) {
            // There is room for all of them.
            let _ = board.add(injection.clone(), at_ms);
        }
        board
    }

    /// Lets rules match an agent by `alias` as well as by its `real` names. Both are a cluster and a node. Random draws follow
    /// the alias, so a seed selects the same agents whatever their tokens call them.
    pub fn alias(&mut self, real: (&str, &str), alias: (&str, &str)) {
        for node in [Some(real.1), None] {
            let who = Who {
                agent: None,
                node,
                cluster: Some(real.0),
            };
            self.aliases
                .insert(who.whom(), (alias.0.to_owned(), alias.1.to_owned()));
        }
    }

    /// Brings a rule into force. One of the same name gives way to it.
    ///
    /// # Errors
    /// [`Full`] when there are [`RULES_MAX`] of them.
    pub fn add(&mut self, injection: Injection, at_ms: u64) -> Result<FaultId, Full> {
        let Injection { rule, written } = injection;
        // What is counted is counted by name, so it goes on.
        let before = self.clear(|held| held.rule.name == rule.name);
        if self.rules.len() >= RULES_MAX {
            return Err(Full);
        }
        self.last += 1;
        let id = FaultId(self.last);
        let after = |duration: Duration| {
            let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
            at_ms.saturating_add(ms)
        };
        self.rules.push(InForce {
            id,
            from_ms: after(rule.when.after),
            until_ms: match rule.lasts {
                Lasting::UntilCleared => None,
                Lasting::For(duration) => Some(after(duration)),
            },
            seed: XxHash3_64::oneshot_with_seed(self.seed, rule.name.as_bytes()),
            rule: Arc::new(rule),
            written,
            since_ms: at_ms,
            struck: before.iter().map(|held| held.struck).sum(),
            taken_back: TakenBack::default(),
        });
        Ok(id)
    }

    /// Takes back the rules that are meant, and answers them.
    pub fn clear(&mut self, is_meant: impl Fn(&InForce) -> bool) -> Vec<InForce> {
        for met in self.met.values_mut() {
            let mut rules = self.rules.iter();
            met.retain(|_| !rules.next().is_some_and(&is_meant));
        }
        let cleared: Vec<InForce> = self.rules.extract_if(.., |held| is_meant(held)).collect();
        for held in &cleared {
            held.taken_back.0.store(true, Relaxed);
        }
        cleared
    }

    /// All rules, in the order in which they came into force; also those that are over.
    pub fn rules(&self) -> &[InForce] {
        &self.rules
    }

    /// Whether there is a rule about such a thing, in force or over.
    pub fn has(&self, site: Site) -> bool {
        (self.rules.iter()).any(|held| held.rule.fault.site() == site)
    }

    /// How long a rule that has struck is in force from a moment on; nothing once it is over or taken back.
    pub fn left(&self, struck: &Struck, at_ms: u64) -> Option<Duration> {
        let is_it = |held: &&InForce| held.taken_back == struck.taken_back;
        let held = self.rules.iter().find(is_it)?;
        match held.strikes_between() {
            _ if held.is_over(at_ms) => None,
            (_, None) => Some(Duration::MAX),
            (_, Some(until_ms)) => Some(Duration::from_millis(until_ms - at_ms)),
        }
    }

    /// What strikes where one thing alone can happen: the first rule that does. Those behind it have not struck.
    pub fn strike_first(&mut self, meeting: &Meeting<'_>) -> Option<Struck> {
        let first = self.striking(meeting, |_| true)?.next();
        first.map(Striking::counted)
    }

    /// What strikes a request, in the order of the rules. One that nobody can see behind another has not struck, and neither
    /// has one that `can_do` nothing as things stand; of two that hide each other the first strikes.
    pub fn strike(
        &mut self,
        meeting: &Meeting<'_>,
        can_do: impl Fn(&Fault) -> bool,
    ) -> Vec<Struck> {
        let mut seen: Vec<Striking<'_>> = Vec::new();
        for next in self.striking(meeting, can_do).into_iter().flatten() {
            if !seen.iter().any(|earlier| earlier.hides(&next)) {
                seen.retain(|earlier| !next.hides(earlier));
                seen.push(next);
            }
        }
        seen.into_iter().map(Striking::counted).collect()
    }

    /// What a rule has struck is as it was, so it has not struck; whether the rule is still here. It counts at first all the
    /// same, or a rule that strikes once would strike again while nobody knows what comes of it.
    pub fn spare(&mut self, struck: &Struck) -> bool {
        let is_it = |held: &InForce| held.rule.name == struck.rule.name;
        let Some(at) = self.rules.iter().position(is_it) else {
            return false;
        };
        let held = &mut self.rules[at];
        held.struck = held.struck.saturating_sub(1);
        let met = self.met.get_mut(&struck.whom);
        if let Some(met) = met.and_then(|met| met.get_mut(at)) {
            met.struck = met.struck.saturating_sub(1);
        }
        true
    }

    /// None where no rule is about this, which is so nearly always.
    fn striking<'a>(
        &'a mut self,
        meeting: &'a Meeting<'a>,
        can_do: impl Fn(&Fault) -> bool,
    ) -> Option<impl Iterator<Item = Striking<'a>>> {
        let alias = (!self.aliases.is_empty()).then(|| self.aliases.get(&meeting.who.whom()));
        let aliased = alias.flatten().map(|(cluster, node)| Meeting {
            who: Who {
                node: meeting.who.node.and(Some(node)),
                cluster: Some(cluster),
                ..meeting.who
            },
            ..*meeting
        });
        let applies = move |held: &InForce| {
            held.is_about(meeting) || aliased.is_some_and(|it| held.is_about(&it))
        };
        if !self.rules.iter().any(applies) {
            return None;
        }
        let whom = aliased.unwrap_or(*meeting).who.whom();
        let met = self.met.entry(whom).or_default();
        met.resize(self.rules.len(), Met::default());
        let rules = self.rules.iter_mut().zip(met);
        let rules = rules.filter(move |(held, _)| applies(held));
        Some(rules.filter_map(move |(held, met)| held.strike(whom, met, &can_do)))
    }
}

/// A rule that strikes, unless another one comes between.
struct Striking<'a> {
    held: &'a mut InForce,
    met: &'a mut Met,
    struck: Struck,
}

impl Striking<'_> {
    fn hides(&self, other: &Self) -> bool {
        self.struck.rule.fault.hides(&other.struck.rule.fault)
    }

    /// It has struck. A state does so once, however often it is looked at.
    fn counted(self) -> Struck {
        let is_known = self.struck.rule.fault.site().is_state() && self.met.requests > 1;
        self.met.struck += 1;
        self.held.struck += u64::from(!is_known);
        self.struck
    }
}

impl InForce {
    /// Whether its time is over.
    pub fn is_over(&self, at_ms: u64) -> bool {
        self.until_ms.is_some_and(|until_ms| until_ms <= at_ms)
    }

    /// The first moment in which it can strike, and the first after its end.
    pub fn strikes_between(&self) -> (u64, Option<u64>) {
        (self.from_ms, self.until_ms)
    }

    /// Whether it can strike there and then, whatever the agent's share and the number of its request.
    fn is_about(&self, meeting: &Meeting<'_>) -> bool {
        let FaultRule { when, fault, .. } = &*self.rule;
        fault.site() == meeting.site
            && (meeting.site != Site::Request || fault.is_of(meeting.endpoint))
            && self.from_ms <= meeting.at_ms
            && !self.is_over(meeting.at_ms)
            && when.means(meeting)
    }

    /// What it does to a node that it is about, if it can do anything.
    fn strike<'a>(
        &'a mut self,
        whom: Whom,
        met: &'a mut Met,
        can_do: impl Fn(&Fault) -> bool,
    ) -> Option<Striking<'a>> {
        let FaultRule {
            when, fault, times, ..
        } = &*self.rule;
        let seed = self.seed;
        let draw = |what, number| draw(seed, what, whom, number);
        if (when.share).is_some_and(|share| draw(Draw::Share, 0) >= share.get()) {
            return None;
        }
        met.requests += 1;
        let number = match fault.site().is_state() {
            true => 0, // whoever looks again finds the same
            false => met.requests,
        };
        let is_it = when.from.is_none_or(|from| number >= from)
            && when.to.is_none_or(|to| number <= to)
            && (when.every)
                .is_none_or(|every| (number - when.from.unwrap_or(1)).is_multiple_of(every))
            && times.is_none_or(|times| met.struck < times)
            && (when.probability)
                .is_none_or(|probability: Share| draw(Draw::Whether, number) < probability.get());
        if !is_it || !can_do(fault) {
            return None;
        }
        let how = draw(Draw::How, number);
        let struck = Struck {
            rule: match fault.placed(how) {
                None => Arc::clone(&self.rule),
                Some(fault) => Arc::new(FaultRule {
                    fault,
                    ..FaultRule::clone(&self.rule)
                }),
            },
            since_ms: self.since_ms,
            draw: how,
            taken_back: self.taken_back.clone(),
            whom,
        };
        Some(Striking {
            held: self,
            met,
            struck,
        })
    }
}

impl When {
    /// Whether all that it says of the agent and of the endpoint is so.
    fn means(&self, meeting: &Meeting<'_>) -> bool {
        let Who {
            agent,
            node,
            cluster,
        } = meeting.who;
        let is = |names: &Option<Names>, name: Option<&str>| {
            (names.as_ref()).is_none_or(|names| name.is_some_and(|name| names.mean(name)))
        };
        self.endpoint
            .is_none_or(|endpoint| meeting.endpoint == Some(endpoint))
            && self.step.is_none_or(|step| meeting.step == Some(step))
            && (self.agent.as_ref()).is_none_or(|wanted| agent == Some(wanted))
            && is(&self.node, node)
            && is(&self.cluster, cluster)
    }
}

impl Who<'_> {
    /// One number for each node, for each cluster where it is about that, and for each agent whose node is not known.
    fn whom(&self) -> Whom {
        let names = match (self.node, self.cluster) {
            (Some(node), cluster) => [cluster.unwrap_or_default(), node],
            (None, Some(cluster)) => [cluster, ""],
            (None, None) => ["", self.agent.map_or("", AgentId::as_str)],
        };
        let of_the_first = XxHash3_64::oneshot(names[0].as_bytes());
        XxHash3_64::oneshot_with_seed(of_the_first, names[1].as_bytes())
    }
}

/// A number from 0 to 1, below 1, that follows from these.
fn draw(seed: u64, what: Draw, whom: Whom, number: u64) -> f64 {
    let mut bytes = [0; 24];
    let words = [what as u64, whom, number];
    for (bytes, word) in bytes.chunks_exact_mut(8).zip(words) {
        bytes.copy_from_slice(&word.to_le_bytes());
    }
    // 53 bits are what a double holds exactly.
    (XxHash3_64::oneshot_with_seed(seed, &bytes) >> 11) as f64 / (1_u64 << 53) as f64
}

/// There are too many rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full;

impl std::error::Error for Full {}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "there are {RULES_MAX} fault rules; clear some first")
    }
}

impl fmt::Display for FaultId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(text: &str) -> Injection {
        Injection::parse("rule.toml", text).unwrap()
    }

    /// A board with these rules from the start.
    fn board<const N: usize>(rules: [&str; N]) -> Board {
        let mut board = Board::new(1);
        for text in rules {
            board.add(rule(text), 0).unwrap();
        }
        board
    }

    fn syncs(node: &str, at_ms: u64) -> Meeting<'_> {
        Meeting {
            site: Site::Request,
            who: Who {
                node: Some(node),
                cluster: Some("clu_a"),
                agent: None,
            },
            endpoint: Some(Endpoint::Sync),
            step: None,
            at_ms,
        }
    }

    /// Which of a node's requests a rule strikes, among those of others or alone.
    fn struck(board: &mut Board, node: &str, others: &[&str], requests: u64) -> Vec<u64> {
        let strikes = |number: &u64| {
            for other in others {
                board.strike(&syncs(other, *number), |_| true);
            }
            !board.strike(&syncs(node, *number), |_| true).is_empty()
        };
        (1..=requests).filter(strikes).collect()
    }

    #[test]
    fn an_agent_alone_and_among_others_meets_the_same_faults() {
        let text = "name = \"some\"\nfault.reset = \"before\"\nwhen.probability = 0.3\ntimes = 20";
        let seeded = |seed| {
            let mut board = Board::new(seed);
            board.add(rule(text), 0).unwrap();
            board
        };
        let board = || seeded(7);
        let alone = struck(&mut board(), "n-3", &[], 100);
        assert_eq!(alone.len(), 20, "as often as it says: {alone:?}");
        let among = struck(&mut board(), "n-3", &["n-1", "n-2", "n-4"], 100);
        assert_eq!(alone, among);
        assert_ne!(alone, struck(&mut board(), "n-4", &[], 100));
        assert_ne!(alone, struck(&mut seeded(8), "n-3", &[], 100));
    }

    #[test]
    fn a_rule_strikes_whom_it_says_and_when() {
        let rows = [
            ("", (1..=10).collect()),
            ("when.from = 3\nwhen.to = 8\nwhen.every = 2", vec![3, 5, 7]),
            ("times = 2", vec![1, 2]),
            ("when.endpoint = \"enroll\"", vec![]),
            ("when.node = \"n-*\"", (1..=10).collect()),
            ("when.node = \"n\"", vec![]),
            ("when.cluster = \"clu_b\"", vec![]),
            ("when.after = \"4ms\"", (4..=10).collect()),
            ("lasts = \"4ms\"", vec![1, 2, 3]),
        ];
        for (more, expected) in rows {
            let mut board = Board::new(1);
            let text = format!("name = \"x\"\nfault.reset = \"before\"\n{more}");
            board.add(rule(&text), 0).unwrap();
            assert_eq!(struck(&mut board, "n-1", &[], 10), expected, "{more}");
        }
    }

    #[test]
    fn of_two_rules_that_answer_the_first_does_and_the_other_has_not_struck() {
        let mut board = board([
            "name = \"first\"\nfault.problem = { code = \"internal\" }\nwhen.from = 2",
            "name = \"page\"\nfault.page = 502\nwhen.to = 3",
            "name = \"late\"\nfault.delay = \"1s\"",
        ]);
        let strikes = |board: &mut Board| {
            let struck = board.strike(&syncs("n-1", 1), |_| true);
            let names = struck.iter().map(|struck| struck.rule.name.clone());
            names.collect::<Vec<_>>()
        };
        assert_eq!(strikes(&mut board), ["page", "late"]);
        assert_eq!(strikes(&mut board), ["first", "late"]);
        let struck: Vec<u64> = board.rules().iter().map(|held| held.struck).collect();
        assert_eq!(struck, [1, 1, 2]);
    }

    #[test]
    fn what_nobody_can_see_behind_another_fault_has_not_struck() {
        let mut board = board([
            "name = \"half\"\nfault.json = \"half\"\ntimes = 2",
            "name = \"late\"\nfault.delay = \"1s\"",
            "name = \"page\"\nfault.page = 502\nwhen.from = 2\nwhen.to = 3",
            "name = \"lost\"\nfault.reset = \"after\"\nwhen.from = 3\nwhen.to = 3",
        ]);
        let mut strikes = || {
            let struck = board.strike(&syncs("n-1", 1), |_| true);
            let names = struck.iter().map(|struck| struck.rule.name.clone());
            names.collect::<Vec<_>>()
        };
        assert_eq!(strikes(), ["half", "late"]);
        assert_eq!(strikes(), ["late", "page"]);
        assert_eq!(strikes(), ["late", "lost"]);
        assert_eq!(strikes(), ["half", "late"], "it was not used up");
        let struck: Vec<u64> = board.rules().iter().map(|held| held.struck).collect();
        assert_eq!(struck, [2, 4, 1, 1]);
    }

    #[test]
    fn what_has_changed_nothing_has_not_struck_and_is_not_used_up() {
        let mut board = board([
            "name = \"other\"\nfault.delay = \"1s\"",
            "name = \"once\"\nfault.flip_bit = 1000\ntimes = 1",
        ]);
        let mut strikes = || board.strike(&syncs("n-1", 1), |_| true);
        let first = strikes();
        assert_eq!(strikes().len(), 1, "it is out");
        assert!(board.spare(&first[1]));
        let mut strikes = || board.strike(&syncs("n-1", 1), |_| true);
        assert_eq!([strikes().len(), strikes().len()], [2, 1]);
        let struck: Vec<u64> = board.rules().iter().map(|held| held.struck).collect();
        assert_eq!(struck, [4, 1]);
    }

    #[test]
    fn which_of_two_ends_comes_first_is_known_once_there_is_an_answer() {
        let mut board = board([
            "name = \"far\"\nfault.close = { byte = 100000 }",
            "name = \"near\"\nfault.reset = { byte = 10 }",
        ]);
        assert_eq!(board.strike(&syncs("n-1", 1), |_| true).len(), 2);
    }

    #[test]
    fn a_place_that_is_left_to_chance_is_another_one_each_time() {
        for fault in [
            "reset = \"anywhere\"",
            "close = \"anywhere\"",
            "hang = \"anywhere\"",
            "flip_bit = \"anywhere\"",
        ] {
            let injection = rule(&format!("name = \"x\"\nfault.{fault}"));
            assert!(injection.rule.is_of_chance());
            let mut board = Board::new(1);
            board.add(injection, 0).unwrap();
            let mut byte = || match board.strike(&syncs("n-1", 1), |_| true)[0].rule.fault {
                Fault::FlipBit(bit) => bit.byte(1_000),
                ref fault => fault.cut().unwrap().of(1_000),
            };
            let bytes: Vec<u64> = (0..100).map(|_| byte()).collect();
            let is_in = |part: std::ops::Range<u64>| bytes.iter().any(|byte| part.contains(byte));
            assert!(
                is_in(0..200) && is_in(400..600) && is_in(800..1_000),
                "{fault}: {bytes:?}"
            );
        }
    }

    #[test]
    fn a_share_takes_about_that_part_of_the_agents_and_always_the_same() {
        let mut board = Board::new(1);
        let text = "name = \"x\"\nfault = \"revoke\"\nwhen.share = 0.25";
        board.add(rule(text), 0).unwrap();
        let mut of_a_thousand = || {
            let nodes = (0..1_000).map(|number| format!("n-{number}"));
            nodes
                .filter(|node| !board.strike(&syncs(node, 1), |_| true).is_empty())
                .collect::<Vec<_>>()
        };
        let first = of_a_thousand();
        assert!((200..300).contains(&first.len()), "{}", first.len());
        assert_eq!(first, of_a_thousand());
    }

    #[test]
    fn a_rule_gives_way_to_one_of_its_name_and_can_be_cleared() {
        let mut board = Board::new(1);
        let first = board
            .add(rule("name = \"x\"\nfault = \"revoke\""), 0)
            .unwrap();
        let second = board
            .add(rule("name = \"x\"\nfault.reset = \"after\""), 0)
            .unwrap();
        assert_ne!(first, second);
        assert_eq!(board.rules().len(), 1);
        let is_struck =
            |board: &mut Board, at_ms| !board.strike(&syncs("n-1", at_ms), |_| true).is_empty();
        assert!(is_struck(&mut board, 599_999));
        assert!(!is_struck(&mut board, 600_000), "a forgotten storm ends");
        assert_eq!(board.clear(|held| held.id == second).len(), 1);
        assert!(!is_struck(&mut board, 0));
    }

    #[test]
    fn what_a_node_has_met_of_the_other_rules_outlives_one() {
        let mut board = Board::new(1);
        for (name, times) in [("first", 1), ("second", 3), ("third", 2)] {
            let text = format!("name = \"{name}\"\nfault.delay = \"1s\"\ntimes = {times}");
            board.add(rule(&text), 0).unwrap();
        }
        let names = |board: &mut Board| {
            let struck = board.strike(&syncs("n-1", 1), |_| true);
            let names = struck.iter().map(|struck| struck.rule.name.to_string());
            names.collect::<Vec<_>>()
        };
        assert_eq!(names(&mut board), ["first", "second", "third"]);
        board.clear(|held| held.rule.name.as_str() == "second");
        assert_eq!(names(&mut board), ["third"]);
        assert_eq!(names(&mut board), [""; 0]);
    }
}
