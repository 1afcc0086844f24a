use aes::cipher::{BlockEncrypt as _, KeyInit as _};
use crypto_secretbox::{AeadInPlace as _, XSalsa20Poly1305};
use serde_json::{Value, json};

use super::*;
use mock_portal::node_services::etcd_snapshot::{PAGE_BYTES, bootstrap, snapshot};

type Write = (String, Option<Vec<u8>>);

/// Bootstrap data whose only key consists of this byte.
fn files(key: Option<u8>) -> Value {
    let Some(key) = key else { return json!({}) };
    let keys = json!({"keys": [{"name": "aescbckey", "secret": BASE64.encode([key; 32])}]});
    let config = json!({"resources": [{"providers": [{"aescbc": keys}, {"identity": {}}]}]});
    json!({"EncryptionConfig": {"Content": BASE64.encode(config.to_string())}})
}

fn secret(value: Option<Vec<u8>>) -> Write {
    ("/registry/secrets/default/db".to_owned(), value)
}

fn aescbc(name: &str, key: u8) -> Write {
    // With an initialization vector of zeros, the first block is encrypted as it is.
    let mut block = (*b"k8s\0 and so on..").into();
    aes::Aes256::new(&[key; 32].into()).encrypt_block(&mut block);
    let prefix = format!("k8s:enc:aescbc:v1:{name}:");
    secret(Some([prefix.as_bytes(), &[0; 16], &block].concat()))
}

fn secretbox(key: u8) -> Write {
    let mut data = *b"k8s\0";
    let cipher = XSalsa20Poly1305::new(&[key; 32].into());
    let tag = cipher.encrypt_in_place_detached(&[0; 24].into(), b"", &mut data);
    let prefix = &b"k8s:enc:secretbox:v1:secretboxkey:"[..];
    secret(Some([prefix, &[0; 24], &tag.unwrap(), &data].concat()))
}

fn check(content: &[u8], token: &str, own_key: Option<u8>) -> Result<bool, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    let own = Keys::of_bootstrap(files(own_key).to_string().as_bytes()).unwrap();
    let own = Restorer {
        token: token.to_owned().into(),
        keys: own.unwrap_or_default(),
        ..Restorer::default()
    };
    let required = requirements(file.into_file(), &own).map_err(|it| it.to_string())?;
    Ok(required.encrypts_secrets)
}

// rule OP-3
#[test]
fn token_that_was_rotated_away_is_rejected() {
    let old = bootstrap("old", &files(None));
    let deletion = (old.0.clone(), None);
    let content = snapshot(&[old, bootstrap("new", &files(None)), deletion]);
    assert_eq!(check(&content, "K10ab::server:new", None), Ok(false));
    let error = check(&content, "old", None).unwrap_err();
    assert!(error.contains("another token"), "{error}");

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    let hash = current_token_hash(file.path()).unwrap();
    assert_eq!(hash, Some(token_hash("new")));
}

// rule OP-3
#[test]
fn encryption_follows_the_snapshot() {
    let plain = || secret(Some(b"k8s\0".to_vec()));
    let first = |key| aescbc("aescbckey", key);
    let rotated = aescbc("aescbckey-2026-12-01T00:00:00+01:00", 1);
    let rows = [
        (None, vec![plain()], Some(2), Ok(false)),
        (Some(1), vec![first(1)], None, Ok(true)),
        (Some(1), vec![plain()], None, Ok(true)),
        (Some(1), vec![rotated], Some(2), Ok(true)),
        (Some(1), vec![secretbox(1)], None, Ok(true)),
        // Only the current values count.
        (None, vec![first(1), secret(None)], None, Ok(false)),
        (None, vec![first(1), plain()], None, Ok(false)),
        // The operator's own provider.
        (None, vec![aescbc("key1", 1)], None, Ok(false)),
        // The key is only on the server that took the snapshot.
        (None, vec![first(1)], Some(1), Ok(true)),
        (
            None,
            vec![first(1)],
            Some(2),
            Err("stop k3s, keep a copy of /var/lib/"),
        ),
        (None, vec![secretbox(1)], Some(2), Err("default/db")),
        (Some(2), vec![first(1)], Some(1), Err("another snapshot")),
    ];
    for (row, (stored, mut history, own, expected)) in rows.into_iter().enumerate() {
        history.push(bootstrap("token", &files(stored)));
        match (check(&snapshot(&history), "token", own), expected) {
            (Err(error), Err(part)) => assert!(error.contains(part), "{row}: {error}"),
            (result, expected) => assert_eq!(result, expected.map_err(str::to_owned), "{row}"),
        }
    }
}

#[test]
fn damaged_pages_end_in_an_error_or_change_nothing() {
    let content = snapshot(&[bootstrap("token", &files(None))]);
    let mut cycle = content.clone();
    cycle[3 * PAGE_BYTES + 24] = 3;
    let error = check(&cycle, "token", None).unwrap_err();
    assert!(error.contains("do not form a tree"), "{error}");
    for at in (0..5).flat_map(|page| page * PAGE_BYTES + 8..page * PAGE_BYTES + 44) {
        let mut damaged = content.clone();
        damaged[at] ^= 0xff;
        assert_ne!(check(&damaged, "token", None), Ok(true), "{at}");
    }
}
