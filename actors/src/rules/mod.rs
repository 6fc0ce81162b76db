//! User-defined rules: the conditions that raise and clear alarms, and the actions that follow.
//!
//! A rule is evaluated in the device's actor, in the commit that stores its input, so the message, the window state and
//! the alarm share one log entry (`docs/internals/adr/0064`). [`Rule`] is the compiled definition, [`RuleState`] is a
//! rule's state for one device, and [`evaluate_rules`] advances that state. The module is pure. Replicas apply the
//! resulting events and never evaluate rules.

mod action;
mod alarm;
mod backtest;
mod context;
mod deferred;
mod definition;
mod detector;
mod device_action;
mod edge_scope;
mod erasure;
mod evaluator;
mod group;
mod known_metrics;
mod outage;
mod request;
mod revisions;
mod rule_set;
mod series;
mod state;
mod stored_state;
mod table;
mod telemetry_input;
mod undecided;
mod unevaluated;
mod verdict;

pub use action::{NotificationAction, NotificationTarget, RuleAction};
pub use alarm::{Alarm, AlarmChanged, AlarmHistoryEntry, AlarmState, AlarmTransition, Severity};
pub use backtest::{Backtest, BacktestAlarm, GroupBacktest};
pub use context::{groups_of, RuleEvalCache};
pub use deferred::release_deferred;
pub use definition::{Rule, RuleTrigger};
pub use detector::{AnomalyDetector, DetectorInput, DetectorKind, DetectorSettings, RuleDetectors};
pub use device_action::{device_actions, rejection_event, DeviceAction};
pub use edge_scope::EdgeRuleScope;
pub use erasure::discard_rule_state;
pub use evaluator::{
    apply_edge_alarm, end_edge_alarms, evaluate_rules, evaluate_rules_after_outages, recover_alarm, AlarmReporter,
    RECONNECT_GRACE_MS,
};
pub use group::{group_filter, id_of as group_id, is_group, merged, GroupVerdict, GroupWindow};
pub use known_metrics::{KnownMetrics, MetricReport};
pub use outage::{Outage, RecentOutages};
pub use request::{decide, RuleRequest};
pub use rule_set::{RuleSet, Tables, TenantRules};
pub use state::{
    DeadNotification, DeviceRuleState, MistimedCounts, NotificationOutcome, Pane, PendingNotification, RuleState,
    RuleStateUpdate, RuleTimers, ENDED_ALARMS_MAX,
};
pub use table::LookupTable;
pub use undecided::UndecidedCounter;
pub use unevaluated::{SkipCount, SkipCounters, SkipReason};
