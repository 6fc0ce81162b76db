//! Tests of password verification and of the limits on failed logins.

#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;

use super::*;

const HOME: &str = "192.0.2.1";
const STRONG: &str = "sixteen-bytes-ok";

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(600)
}

fn peer(address: &str) -> ClientAddress {
    ClientAddress::direct(SocketAddr::new(address.parse().unwrap(), 1))
}

async fn stored(guard: &LoginGuard, password: &str) -> PasswordHash {
    guard.hash(password, None, deadline()).await.unwrap()
}

async fn login(guard: &LoginGuard, from: &str, hash: PasswordHash, password: &str) -> Result<(), PasswordRejection> {
    let origin = LoginOrigin {
        peer: peer(from),
        is_encrypted: true,
    };
    guard.verify(origin, password.as_bytes(), hash, deadline()).await
}

/// Puts the device an hour beyond its limit, so that the test does not depend on its own speed.
fn exhaust(guard: &LoginGuard, from: &str, hash: PasswordHash) {
    let key = guard.key(&[&network_of(peer(from)), &hash.to_secret().0]);
    (0..1_000).for_each(|_| guard.tables().devices.count_failure(key, Instant::now()));
}

fn is_limited(verdict: Result<(), PasswordRejection>) -> bool {
    matches!(verdict, Err(PasswordRejection::Limited { .. }))
}

/// Computed with Python's `hashlib.pbkdf2_hmac`.
#[tokio::test]
async fn a_hash_is_verified_with_its_own_cost() {
    let text = "$pbkdf2-sha256$i=1000$MDEyMzQ1Njc4OWFiY2RlZg$rybsuBlIHCOEKCPpDvTVloYHkPEiKOiJqqYGLCHAfF0";
    let hash = PasswordHash::from_text(text).unwrap();
    let guard = LoginGuard::default();
    assert_eq!(login(&guard, HOME, hash, "pässword").await, Ok(()));
    for wrong in ["", "password", "pässword\0", "pässword "] {
        assert_eq!(login(&guard, HOME, hash, wrong).await, Err(PasswordRejection::Wrong));
    }
}

#[tokio::test]
async fn only_a_different_password_changes_the_hash() {
    let guard = LoginGuard::default();
    let first = stored(&guard, "a").await;
    assert_ne!(first.salt, stored(&guard, "a").await.salt);
    for (password, is_kept) in [("a", true), ("b", false)] {
        let next = guard.hash(password, Some(first), deadline()).await.unwrap();
        assert_eq!(next.to_secret() == first.to_secret(), is_kept);
    }
}

#[tokio::test]
async fn parallel_guesses_do_not_exceed_the_limit() {
    let (guard, start) = (LoginGuard::default(), Instant::now());
    let hash = stored(&guard, "right").await;
    let mut guesses = tokio::task::JoinSet::new();
    for number in 0..200 {
        let guard = guard.clone();
        guesses.spawn(async move { login(&guard, HOME, hash, &number.to_string()).await });
    }
    let answered = guesses
        .join_all()
        .await
        .into_iter()
        .filter(|it| !is_limited(*it))
        .count() as u64;
    assert!(
        (10..=10 + start.elapsed().as_secs() / 5).contains(&answered),
        "{answered}"
    );
}

#[tokio::test]
async fn parallel_logins_with_the_right_password_all_succeed() {
    let guard = LoginGuard::default();
    let hash = stored(&guard, "right").await;
    let mut logins = tokio::task::JoinSet::new();
    for _ in 0..200 {
        let guard = guard.clone();
        logins.spawn(async move { login(&guard, HOME, hash, "right").await });
    }
    assert!(logins.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_limit_applies_to_one_device_in_one_network() {
    let guard = LoginGuard::default();
    let (plug, neighbour) = (stored(&guard, "right").await, stored(&guard, "right").await);
    assert_eq!(login(&guard, HOME, plug, "right").await, Ok(()));
    exhaust(&guard, HOME, plug);
    exhaust(&guard, "2001:db8::1", plug);
    assert!(is_limited(login(&guard, HOME, plug, "right").await));
    assert!(is_limited(login(&guard, "2001:db8::2", plug, "right").await));
    assert_eq!(login(&guard, "192.0.2.2", plug, "right").await, Ok(()));
    assert_eq!(login(&guard, "2001:db8:0:1::1", plug, "right").await, Ok(()));
    assert_eq!(login(&guard, HOME, neighbour, "right").await, Ok(()));
}

#[tokio::test]
async fn a_strong_password_stays_usable_only_where_it_has_succeeded() {
    let guard = LoginGuard::default();
    let server = stored(&guard, STRONG).await;
    assert_eq!(login(&guard, HOME, server, STRONG).await, Ok(()));
    exhaust(&guard, HOME, server);
    exhaust(&guard, "192.0.2.2", server);
    assert_eq!(login(&guard, HOME, server, STRONG).await, Ok(()));
    assert!(is_limited(login(&guard, "192.0.2.2", server, STRONG).await));
}

#[tokio::test]
async fn a_network_that_guesses_at_many_devices_gets_no_more_hashes() {
    let guard = LoginGuard::default();
    let (known, new) = (stored(&guard, "right").await, stored(&guard, "right").await);
    assert_eq!(login(&guard, HOME, known, "right").await, Ok(()));
    let key = guard.key(&[&network_of(peer(HOME))]);
    (0..100_000).for_each(|_| guard.tables().networks.count_failure(key, Instant::now()));
    assert!(is_limited(login(&guard, HOME, new, "guess").await));
    assert_eq!(login(&guard, HOME, known, "right").await, Ok(()));
    assert_eq!(login(&guard, "192.0.2.2", new, "right").await, Ok(()));
}

#[test]
fn an_unknown_device_is_limited_like_a_known_one() {
    let guard = LoginGuard::default();
    let refuse = |name| guard.refuse_unknown(peer(HOME), TenantId::DEFAULT, name);
    assert!((0..10).all(|_| refuse("ghost") == PasswordRejection::Wrong));
    assert!((0..1_000).any(|_| is_limited(Err(refuse("ghost")))));
    assert_eq!(refuse("other"), PasswordRejection::Wrong);
}
