//! Tests that exactly the versions that do not support the cluster's feature level are rejected.

use actor_types::level::Level;

use super::proxy::send_raw;
use crate::handshake::HandshakeRejection;
use crate::hello::{self, refusal_of, HandshakeTag, FIRST_VERSION, MAGIC};
use crate::testing::*;

#[tokio::test]
async fn node_unaware_of_higher_level_still_connects() {
    let (one, two) = pair_with(|config| {
        if config.node_id == 1 {
            config.level.raise(Level::MAX_SUPPORTED);
        }
    })
    .await;
    assert!(two.echo(1, "late").await.is_ok());
    assert!(one.echo(2, "early").await.is_ok());
}

#[tokio::test]
async fn older_version_gets_a_rejection_it_can_decode() {
    let (one, _two) = pair_with(|config| config.level.raise(Level::MAX_SUPPORTED)).await;
    let before = one.transport.counters().refused_for(HandshakeRejection::Version);
    let mut older = Vec::new();
    hello::put(&mut older, FIRST_VERSION, HandshakeTag::PeerHello, &[0; 60]);
    let response = send_raw(one.at, &older).await;
    assert_eq!(
        one.transport.counters().refused_for(HandshakeRejection::Version),
        before + 1
    );
    assert_eq!(response[..10], [&MAGIC[..], &FIRST_VERSION.to_le_bytes()].concat());
    assert_eq!(
        (response[10], refusal_of(&response[13..])),
        (HandshakeTag::Refused as u8, HandshakeRejection::Version)
    );
}
