//! Property tests of the key layout.

use proptest::prelude::*;

use super::*;

fn id() -> impl Strategy<Value = DeviceId> {
    // A small alphabet makes IDs that are prefixes of one another common.
    "[a%-]{1,4}".prop_map(|text| DeviceId::parse(&text).unwrap())
}

fn device() -> impl Strategy<Value = DeviceKey> {
    (prop_oneof![0..3_u32, Just(u32::MAX)], id()).prop_map(|(tenant, id)| DeviceKey::new(TenantId(tenant), id))
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..3_u64, 255..258_u64, Just(u64::MAX), any::<u64>()]
}

fn space() -> impl Strategy<Value = KeySpace> {
    let shard = prop_oneof![0..2_u16, Just(255), Just(256), Just(u16::MAX)].prop_map(ShardId);
    let generation = prop_oneof![0..2_u32, Just(255), Just(u32::MAX)];
    (shard, generation).prop_map(|(shard, generation)| KeySpace { shard, generation })
}

fn contains(range: &KeyRange, key: &[u8]) -> bool {
    range.from.as_slice() <= key && key < range.to.as_slice()
}

proptest! {
    #[test]
    fn keys_round_trip(space in space(), device in device(), a in number(), b in number(), kind in proptest::sample::select(&DueKind::ALL[..])) {
        let due = DueRow { at: Timestamp(a), kind, device: device.clone() };
        let gateway = GatewayId { node: a, boot: b };
        prop_assert_eq!(parse_device(&space.device(&device)), Some(device.clone()));
        let job = JobId(a);
        let executions = [space.job_execution(job, &device), space.queued_execution((job, 0), &device)];
        let others = [space.due(&due), space.gateway(gateway, &device), space.cleared_alarm(&device, "r", a)];
        for key in executions.iter().chain(&others) {
            prop_assert_eq!(device_of(key), Some(device.clone()));
        }
        prop_assert_eq!(parse_due(&space.due(&due)), Some(due));
        prop_assert_eq!(parse_gateway(&space.gateway(gateway, &device)), Some((gateway, device.clone())));
        prop_assert_eq!(parse_telemetry_seq(&space.telemetry(&device, a)), Some(a));
        prop_assert_eq!(parse_feedback_seq(&space.feedback(&device, a)), Some(a));
        prop_assert_eq!(parse_feedback_seq(&space.telemetry(&device, a)), None);
        prop_assert_eq!(parse_device(&space.telemetry(&device, a)), None);
        prop_assert_eq!(parse_due(&space.device(&device)), None);
        let core = space.device(&device);
        let twin = space.twin(&device, 2);
        prop_assert_eq!(parse_twin(&twin), core_of(&core).map(|core| (core, 2)));
        prop_assert_eq!(parse_twin(&core), None);
    }

    #[test]
    fn key_order_matches_item_order(
        space in space(), x in device(), y in device(), a in number(), b in number(),
    ) {
        prop_assert_eq!(space.device(&x).cmp(&space.device(&y)), x.cmp(&y));
        prop_assert_eq!(space.telemetry(&x, a).cmp(&space.telemetry(&x, b)), a.cmp(&b));
        prop_assert_eq!(space.telemetry(&x, a).cmp(&space.telemetry(&y, b)), (&x, a).cmp(&(&y, b)));
        let due = |at, device: &DeviceKey| space.due(&DueRow { at: Timestamp(at), kind: DueKind::Will, device: device.clone() });
        prop_assert_eq!(due(a, &x).cmp(&due(b, &y)), (a, &x).cmp(&(b, &y)));
    }

    #[test]
    fn range_contains_exactly_its_own_rows(
        space in space(), other in space(), x in device(), y in device(), a in number(), b in number(),
    ) {
        let same = x == y;
        prop_assert_eq!(contains(&space.telemetry_of(&x), &space.telemetry(&y, a)), same);
        prop_assert_eq!(contains(&space.telemetry_from(&x, a), &space.telemetry(&y, b)), same && b >= a);
        prop_assert_eq!(contains(&space.messages_of(&x), &space.message(&y, a)), same);
        prop_assert_eq!(contains(&space.feedback_of(&x), &space.feedback(&y, a)), same);
        prop_assert_eq!(contains(&space.feedback_from(&x, a), &space.feedback(&y, b)), same && b >= a);
        prop_assert_eq!(contains(&space.telemetry_below(&x, a), &space.telemetry(&y, b)), same && b < a);
        prop_assert_eq!(contains(&space.twin_of(&x), &space.twin(&y, 255)), same);
        let cores = [space.device(&x), space.device(&y)];
        let [x_core, y_core] = cores.each_ref().map(|core| core_of(core).unwrap());
        prop_assert_eq!(contains(&space.twins_between(x_core, x_core), &space.twin(&y, 2)), same);
        prop_assert_eq!(contains(&space.twins_between(x_core, y_core), &space.twin(&y, 2)), x <= y);
        prop_assert_eq!(contains(&space.devices_of(x.tenant, None, ""), &space.device(&y)), x.tenant == y.tenant);
        let after = x.tenant == y.tenant && y.device > x.device;
        prop_assert_eq!(contains(&space.devices_of(x.tenant, Some(&x.device), ""), &space.device(&y)), after);
        let due = DueRow { at: Timestamp(b), kind: DueKind::Telemetry, device: y.clone() };
        prop_assert_eq!(contains(&space.due_until(DueKind::Telemetry, Timestamp(a)), &space.due(&due)), b <= a);
        let (g, h) = (GatewayId { node: a, boot: b }, GatewayId { node: b, boot: a });
        prop_assert_eq!(contains(&space.gateway_of(g), &space.gateway(h, &y)), g == h);

        for row in [other.device(&y), other.twin(&y, 0), other.telemetry(&y, b), other.due(&due), other.gateway(g, &y)] {
            prop_assert_eq!(contains(&space.all(), &row), space == other);
            prop_assert_eq!(contains(&all_generations(space.shard), &row), space.shard == other.shard);
            let arrived = rebase(&row, space).unwrap();
            prop_assert!(contains(&space.all(), &arrived));
            prop_assert_eq!(rebase(&arrived, other), Some(row));
        }
        prop_assert!(!contains(&all_generations(space.shard), &meta(other.shard)));
    }
}
