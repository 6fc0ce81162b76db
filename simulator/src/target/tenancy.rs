//! Decides whether a run can use a temporary tenant, and warns about the real tenants that it uses.

use std::collections::BTreeSet;
use std::time::Duration;

use node_api::session::SessionView;
use node_api::test_runs::temporary_tenant_name;

use super::devices::TestDevicesObserver;
use super::test_run::TestRun;
use crate::drive::Endpoints;
use crate::run::api::{runtime, SimApiClient};
use crate::scenario::{LoadScenario, ScenarioFleet, ScenarioJob};

const SESSION_DEADLINE: Duration = Duration::from_secs(5);

/// The stored scenario of a run names its temporary tenant. A new run of that file gets a new one.
pub fn wants_temporary_tenant(scenario: &LoadScenario) -> bool {
    let is_generated = |name: &str| {
        name.strip_prefix(&temporary_tenant_name(""))
            .is_some_and(TestRun::is_id)
    };
    scenario.target.temporary_tenant
        && scenario.target.tenant.as_deref().is_none_or(is_generated)
        && scenario.fleet.iter().any(|fleet| fleet.tenant.is_none())
}

/// The reason why the scenario would not work in an empty tenant.
pub fn obstacle(scenario: &LoadScenario) -> Option<String> {
    let needs_devices = |fleet: &&ScenarioFleet| {
        let is_created = fleet.is_anonymous() || fleet.credentials.as_ref().is_some_and(|with| with.register);
        fleet.tenant.is_none() && (!is_created || fleet.username.is_some())
    };
    if let Some(fleet) = scenario.fleet.iter().find(needs_devices) {
        return Some(format!("fleet {:?} signs in as existing devices", fleet.name));
    }
    if scenario
        .consumer
        .iter()
        .any(|it| it.tenant.as_deref() == Some("default"))
    {
        return Some("a consumer reads the default tenant".into());
    }
    let mut consumers = scenario.consumer.iter().filter(|consumer| consumer.tenant.is_none());
    let destination = consumers.find_map(|consumer| consumer.destination.as_ref())?;
    Some(format!("a consumer uses the configured destination {destination:?}"))
}

/// A tenant token creates devices in its own tenant, so they must also connect to that one.
pub fn use_tenant_of_token(scenario: &mut LoadScenario, endpoints: &Endpoints) {
    let mut fleets = scenario.fleet.iter().filter(|fleet| fleet.tenant.is_none());
    if scenario.target.tenant.is_some() || !fleets.all(|fleet| fleet.is_anonymous() && fleet.username.is_none()) {
        return;
    }
    let (Ok(api), Ok(runtime)) = (SimApiClient::new(endpoints), runtime()) else {
        return;
    };
    let session = runtime.block_on(
        api.for_tenant(None)
            .get::<SessionView>("/api/v1/session", SESSION_DEADLINE),
    );
    let tenant = session.ok().flatten().and_then(|session| session.tenant);
    scenario.target.tenant = tenant.filter(|name| name != "default");
}

pub fn fallback_notice(reason: &str) -> String {
    format!("note: the run cannot use a temporary tenant: {reason}")
}

/// The first job that selects its devices by `where` or `devices` in a tenant that may have real ones.
pub fn unscoped_job(scenario: &LoadScenario, has_temporary_tenant: bool) -> Option<usize> {
    let is_isolated = has_temporary_tenant && scenario.fleet.iter().all(|fleet| fleet.tenant.is_none());
    let mut jobs = scenario.job.iter();
    jobs.position(|job| !is_isolated && is_unscoped(job))
}

/// One warning for each job that selects its devices by `where` or `devices` outside the temporary tenant.
pub fn unscoped_job_warnings(scenario: &LoadScenario, temporary: Option<&str>) -> Vec<String> {
    let warning = |(at, job): (usize, &ScenarioJob)| {
        let is_targeted = |fleet: &&ScenarioFleet| job.fleet.as_ref().is_none_or(|name| *name == fleet.name);
        let tenant = scenario.tenant(scenario.fleet.iter().find(is_targeted)?);
        (is_unscoped(job) && (tenant.is_none() || tenant != temporary)).then(|| {
            format!(
                "warning: job[{at}] also acts on the real devices in {} that its `where` or `devices` matches; to \
                 prevent that, use only `fleet`",
                describe_tenant(tenant)
            )
        })
    };
    scenario.job.iter().enumerate().filter_map(warning).collect()
}

pub fn warn_about_real_tenants(scenario: &LoadScenario, temporary: Option<&str>, observer: &dyn TestDevicesObserver) {
    let tenants: BTreeSet<_> = scenario.fleet.iter().map(|fleet| scenario.tenant(fleet)).collect();
    for tenant in tenants.into_iter().filter(|it| it.is_none() || *it != temporary) {
        let name = describe_tenant(tenant);
        let advice = match (tenant, scenario.target.temporary_tenant) {
            (None, false) => "; to keep them apart, set target.temporary_tenant = true",
            _ => "",
        };
        observer.notice(&format!(
            "warning: the test devices are in {name}, and will trigger its real rules and routes{advice}"
        ));
    }
}

fn is_unscoped(job: &ScenarioJob) -> bool {
    job.order.contains_key("where") || job.order.contains_key("devices")
}

fn describe_tenant(tenant: Option<&str>) -> String {
    tenant.map_or("the default tenant".to_owned(), |name| format!("tenant {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_can_reach_real_devices_is_named_with_its_tenant() {
        for (selection, temporary, is_warned) in [
            ("where = 'TRUE'", None, true),
            ("devices = ['pump']", Some("test-1"), true),
            ("where = 'TRUE'", Some("acme"), false),
            ("fleet = 'a'", None, false),
        ] {
            let text = format!(
                "name = 't'\ntarget = {{ mqtt = ['127.0.0.1:1'], http = ['127.0.0.1:2'], tenant = 'acme' }}\n\
                 phase = [{{ kind = 'steady', duration = '10s' }}]\n\
                 fleet = [{{ name = 'a', profile = 'constant', count = 1 }}]\n\
                 [[job]]\nat = '1s'\nuntil = '1m'\n{selection}\ndo = {{ method = {{ name = 'reboot' }} }}"
            );
            let scenario: LoadScenario = toml::from_str(&text).unwrap();
            let warnings = unscoped_job_warnings(&scenario, temporary);
            let is_named = |it: &String| it.contains("job[0]") && it.contains("tenant acme");
            assert_eq!(warnings.iter().any(is_named), is_warned, "{selection}");
        }
    }

    #[test]
    fn only_a_scenario_that_asks_for_it_and_can_use_it_gets_a_temporary_tenant() {
        let generated = format!("temporary_tenant = true, tenant = 'test-{}'", TestRun::new_id());
        for (target, fleet, expected) in [
            ("temporary_tenant = false", "", false),
            ("temporary_tenant = true", "", true),
            ("temporary_tenant = true, tenant = 'test-rig'", "", false),
            (generated.as_str(), "", true),
            ("temporary_tenant = true", ", tenant = 'acme'", false),
            ("temporary_tenant = true", ", password = 'secret'", false),
        ] {
            let text = format!(
                "name = 't'\ntarget = {{ mqtt = ['127.0.0.1:1'], {target} }}\n\
                 phase = [{{ kind = 'steady', duration = '1s' }}]\n\
                 fleet = [{{ name = 'a', profile = 'constant', count = 1 {fleet} }}]"
            );
            let scenario = crate::scenario::parse(std::path::Path::new("t"), text)
                .unwrap()
                .scenario;
            let is_used = wants_temporary_tenant(&scenario) && obstacle(&scenario).is_none();
            assert_eq!(is_used, expected, "{target} {fleet}");
        }
    }
}
