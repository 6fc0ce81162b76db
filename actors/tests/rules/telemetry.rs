//! Tests of telemetry: deduplication, batches and limits.

use super::*;

/// G3, DESIGN §2. The deduplication windows in these tests hold three entries.
#[test]
fn a_retry_is_stored_once() {
    check("put; open; pub 1 a id=x; pub 2 a id=x -> seq=1 again");
    check("put; open; pub 1 a id=x; pub 2 a id=x; pub 3 b id=y -> seq=2");
    check("put; open; pub 1 a id=x; open; pub 1 a id=x -> seq=1 again");
    check("put; open; pub 1 a id=x; ingest a id=x -> seq=1 again");
    check("put; ingest a id=x; ingest a id=x; head -> 1..1");
    check("put; ingest a id=x; ingest a id=1; ingest a id=2; ingest a id=x -> seq=1 again");
    check("put; ingest a id=x; ingest a id=1; ingest a id=2; ingest a id=3; ingest a id=x -> seq=5");
    check("put; ingest a id= -> error TelemetryInvalid");
    // Without an id: (packet id, digest), and only for DUP.
    check("put; open; pub 1 a pid=7; open clean; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open; pub 1 a pid=7; open clean; pub 1 a pid=7 -> seq=2");
    check("put; open; pub 1 a pid=7; open; pub 1 b pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; open; pub 1 a pid=8 dup -> seq=2");
    check("put; open; pub 1 a pid=7; pub 2 b pid=7; open; pub 1 a pid=7 dup -> seq=3");
    check("put; open; pub 1 a pid=7; close; open; pub 1 a pid=7 dup; pub 2 b -> seq=2");
    check("put; open; pub 1 a pid=7 dup; open; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open; pub 1 a pid=1; pub 2 a pid=2; pub 3 a pid=3; open; pub 1 a pid=1 dup -> seq=1 again");
    check("put; open; pub 1 a pid=1; pub 2 a pid=2; pub 3 a pid=3; pub 4 a pid=4; open; pub 1 a pid=1 dup -> seq=5");
    check("put; open; pub 1 a pid=7; delete; put; open; pub 1 a pid=7 dup -> seq=1");
}

/// Packet ids are reused. DUP refers only to the latest publish with that id, and only if its acknowledgement may have
/// been lost with the connection.
#[test]
fn reused_packet_id_is_not_treated_as_duplicate() {
    check("put; open; pub 1 a pid=7; pub 2 b id=x pid=7; open; pub 1 a pid=7 dup -> seq=3");
    check("put; open; pub 1 a pid=7; wait 3600; abort; open; pub 1 a pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; wait 3600; lose; open; pub 1 a pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; wait 3600; open; pub 1 a pid=7 dup -> seq=2");
    // This holds however long the device was offline, even if the dead connection was detected late.
    check("put; open; pub 1 a pid=7; wait 150; abort; wait 86400; open; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open expiry=9; pub 1 a pid=7; lose; wait 86400; open; pub 1 a pid=7 dup -> seq=1 again");
    // A device that disconnects gracefully after its last acknowledgement has nothing to resend.
    check("put; open; pub 1 a pid=7; bye; open; pub 1 a pid=7 dup -> seq=2");
    check("put; open expiry=9; pub 1 a pid=7; bye; open expiry=9; pub 1 a pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; bye unanswered; open; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open; pub 1 a pid=7; bye; open; pub 1 a pid=7; abort; open; pub 1 a pid=7 dup -> seq=2 again");
    // The acknowledgement of the resent publish may be lost as well.
    let twice = "put; open; pub 1 a pid=7; abort; wait 3600; open; pub 1 a pid=7 dup; abort; open; ";
    check(&format!("{twice}pub 1 a pid=7 dup -> seq=1 again"));
}

#[test]
fn telemetry_rows_are_bounded() {
    check("put; ingest a; ingest b; ingest c; ingest d; head -> 1..4");
    check("put; ingest a; ingest b; ingest c; ingest d; ingest e; head -> 2..5");
    check("put; ingest a; ingest b; trim 2 oldest=5; head -> 2..2");
    check("put; ingest a; ingest b; trim 3; head -> 3..2");
    check("put; ingest a; ingest b; trim 3; ingest c; head -> 3..3");
    check("put; ingest a; ingest b; trim 9; head -> 1..2");
    check("put; ingest a; ingest b; trim 0; head -> 1..2");
    check("trim 1; head -> 1..0");
}

/// A batch behaves as if its messages had arrived one by one.
#[test]
fn a_batch_is_stored_in_order_and_each_id_once() {
    check("batch a -> error NotRegistered");
    check("put; batch a b:m b:m c -> 1, 2, 2 again, 3");
    check("put; batch a:m; batch a:m x a:m -> 1 again, 2, 1 again");
    check("put; batch a:m; batch b:n -> 2");
    check("put; disable; batch a -> error Disabled");
    check("put; open; batch a b; pub 1 x -> seq=3");
    // A batch's new ids do not evict the ids that it repeats, and a batch must fit the window so that it can be
    // retried.
    check("put; batch a:1 b:2 c:3; ingest x id=4; batch a:1 b:2 c:3 -> 5, 2 again, 3 again");
    check("put; batch a:1 b:2 c:3 d:4 -> error TelemetryInvalid");
}

/// This holds for any number of messages.
#[test]
fn a_batch_with_a_key_is_stored_once() {
    let five = "batch key=k a:k/0 b:k/1 c:k/2 d:k/3 e:k/4";
    check(&format!("put; {five} -> 1, 2, 3, 4, 5"));
    check(&format!(
        "put; {five}; {five} -> 1 again, 2 again, 3 again, 4 again, 5 again"
    ));
    check(&format!("put; ingest x id=x; {five}; ingest x id=x -> seq=1 again"));
    check(&format!("put; {five}; batch key=k a:k/0 -> error MessageIdTaken"));
    check("put; batch key=k a:k/0; batch key=k b:k/0 -> error MessageIdTaken");
    check("put; batch key=k a:k/0; ingest a id=k -> seq=2");
    let mixed = "batch key=k a:k/0 x:m b:k/2";
    check(&format!("put; ingest x id=m; {mixed} -> 2, 1 again, 3"));
    check(&format!(
        "put; ingest x id=m; {mixed}; {mixed} -> 2 again, 1 again, 3 again"
    ));
    let named = "batch key=k a:1 b:2 c:3 d:4 e:k/4";
    check(&format!(
        "put; {named}; {named} -> 0 again, 2 again, 3 again, 4 again, 0 again"
    ));
}
