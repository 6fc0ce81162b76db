//! Checks a new route or rule against the tenant's destinations, the feature level and the caller's permissions.

use actors::device::Command;
use actors::expr::upgrade_needed;
use actors::level::Level;
use actors::rules::{LookupTable, NotificationAction, NotificationTarget, Rule, RuleAction};
use node_auth::access::permission::{Permission, Permissions};
use node_backend::DefinitionError::{self, Conflict, Invalid};
use node_backend::TenantClient;
use node_base::clock::now;
use node_config::destinations::{Destination, DestinationTarget, Destinations};
use node_jobs::{ImageLinkFn, InvalidJob};

use crate::definition::ParsedRoute;
use crate::email_template;

/// The context of a route's template. That of a rule is [`email_template::VARIABLES`].
const ROUTE_VARIABLES: [&str; 2] = ["number", "event"];

#[derive(Debug, thiserror::Error)]
pub enum RuleRejection {
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    #[error(transparent)]
    Job(#[from] InvalidJob),
    #[error("the token lacks {}, which this rule needs", .0.name())]
    Forbidden(Permission),
}

pub struct DeliveryValidator<'a> {
    client: TenantClient<'a>,
    /// Only those that the tenant may use, so that no error reveals another tenant's.
    destinations: Destinations,
}

impl<'a> DeliveryValidator<'a> {
    pub fn new(client: TenantClient<'a>, configured: &Destinations) -> Self {
        let tenants = client.backend.tenants().borrow().clone();
        let tenant = tenants.get(client.tenant).map_or("", |tenant| &tenant.name);
        let mut destinations = configured.clone();
        destinations.retain(|_, destination| destination.allows_tenant(tenant));
        Self { client, destinations }
    }

    pub(crate) fn check_route(&self, route: &ParsedRoute) -> Result<(), DefinitionError> {
        if let Some(condition) = &route.condition {
            self.require_expression(condition.level())?;
        }
        let name = &route.definition.to;
        let destination = self
            .destination(name, None)
            .map_err(|hint| Invalid(format!("to: the tenant has no destination {name:?}: {hint}")))?;
        match (&route.definition.body, &destination.target, destination.format) {
            (Some(body), DestinationTarget::Webhook(_), _) => self.check_body(body, &ROUTE_VARIABLES),
            (Some(_), ..) => Err(Invalid("body applies only to a webhook".to_owned())),
            (None, _, Some(format)) => Err(Invalid(format!(
                "body is missing: the format {} of {name} applies only to alarm notifications",
                format.name()
            ))),
            (None, _, None) => Ok(()),
        }
    }

    /// The caller needs the permissions to perform the rule's actions directly. Returns the rule's warnings.
    pub fn check_rule(
        &self,
        rule: &Rule,
        granted: Permissions,
        link: &ImageLinkFn<'_>,
    ) -> Result<Vec<String>, RuleRejection> {
        self.require_expression(rule.expression_level())?;
        // An older node cannot parse such a rule and would ignore it.
        if rule.time.as_ref().is_some_and(|source| source.field().is_some()) {
            let reason = "time cannot name a field at this feature level: upgrade all nodes, then run `holdfast \
                 cluster upgrade --finish`";
            self.require(Level::TIME_FIELDS, reason)?;
        }
        if rule.remind_ms.is_some() {
            self.require_option("remind")?;
        }
        for action in rule.then.iter().chain(&rule.after) {
            let needed = match action {
                RuleAction::Execute(command) => match &**command {
                    Command::EnqueueMessage { .. } => Permission::MessagesWrite,
                    Command::PatchDevice { .. } => Permission::DevicesWrite,
                    _ => Permission::TwinsWrite,
                },
                RuleAction::Notify(action) => {
                    self.check_notification(rule, action)?;
                    match &action.target {
                        target if target.destination().is_some() => continue,
                        NotificationTarget::Job(text) => {
                            let job = node_jobs::job_for_rule((self.client.tenant, &rule.name), text, now(), link)?;
                            self.require_expression(job.expression_level())?;
                            node_jobs::required_permission(&job.plan.work)
                        }
                        _ => Permission::MethodsInvoke,
                    }
                }
            };
            if !granted.has(needed) {
                return Err(RuleRejection::Forbidden(needed));
            }
        }
        Ok(self.warnings(rule))
    }

    /// A missing table may be put later, and a missing destination may be configured on the edges.
    fn warnings(&self, rule: &Rule) -> Vec<String> {
        let definitions = self.client.backend.definitions();
        let is_missing = |table: &String| definitions.find::<LookupTable>(self.client.tenant, table).is_none();
        let tables = rule.table_names().into_iter().filter(is_missing).map(|name| {
            format!(
                "there is no table {name:?}, so its values are NULL; create it with `holdfast table put {name} FILE`"
            )
        });
        let destinations = rule
            .notifications()
            .filter_map(|(_, action)| action.target.destination())
            .filter(|&(kind, name)| self.destination(name, Some(kind)).is_err())
            .map(|(kind, name)| {
                format!("this cluster has no {kind} destination {name:?}, so each edge must have it in its node.toml")
            });
        tables.chain(destinations).chain(rule.plain_value_warning()).collect()
    }

    fn check_notification(&self, rule: &Rule, action: &NotificationAction) -> Result<(), DefinitionError> {
        for (key, checked) in [
            ("subject", action.subject.as_deref().map(email_template::check)),
            ("text", action.text.as_deref().map(email_template::check)),
            ("quiet", action.quiet.as_ref().map(|quiet| quiet.check_opens(now()))),
        ] {
            if let Some(Err(reason)) = checked {
                return Err(Invalid(format!("then: {key}: {reason}")));
            }
        }
        let Some((kind, name)) = action.target.destination() else {
            return Ok(());
        };
        let webhook = match self.destination(name, Some(kind)) {
            Ok(destination) if matches!(action.target, NotificationTarget::Webhook(_)) => destination,
            Err(hint) if !rule.runs_at_edge => {
                let reason = format!("then: the tenant has no destination {name:?} for {kind}: {hint}");
                return Err(Invalid(reason));
            }
            _ => return Ok(()),
        };
        match &action.body {
            Some(body) => self.check_body(body, &email_template::VARIABLES),
            None if action.subject.is_none() && action.text.is_none() => Ok(()),
            None if webhook.format.is_some() => self.require_option("subject or text of a webhook"),
            None => Err(Invalid(format!(
                "subject and text need a destination with a format, and {name} has none; use body"
            ))),
        }
    }

    /// Finds a destination of one kind, or of any. The error is a hint that lists the alternatives.
    fn destination(&self, name: &str, kind: Option<&str>) -> Result<&Destination, String> {
        let has_kind = |destination: &Destination| kind.is_none_or(|kind| destination.target.kind() == kind);
        if let Some(destination) = self.destinations.get(name).filter(|it| has_kind(it)) {
            return Ok(destination);
        }
        let others = self.destinations.iter().filter(|(_, it)| has_kind(it));
        let others: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
        Err(if others.is_empty() {
            "none is configured; operators define destinations in each node's configuration, under [destinations.NAME]"
                .to_owned()
        } else {
            format!("available destinations are {}", others.join(", "))
        })
    }

    fn check_body(&self, template: &str, variables: &[&str]) -> Result<(), DefinitionError> {
        node_templates::json::check(template, variables).map_err(|reason| Invalid(format!("body: {reason}")))?;
        self.require_option("body")
    }

    /// Older nodes would ignore a route's `body`, and skip any rule with an unknown key.
    fn require_option(&self, key: &str) -> Result<(), DefinitionError> {
        let reason = format!("{key} needs feature level 2; finish the upgrade first");
        self.require(Level::NOTIFICATION_OPTIONS, &reason)
    }

    fn require_expression(&self, level: Level) -> Result<(), DefinitionError> {
        self.require(level, upgrade_needed(level))
    }

    fn require(&self, level: Level, reason: &str) -> Result<(), DefinitionError> {
        if self.client.backend.level() < level {
            return Err(Conflict(reason.to_owned()));
        }
        Ok(())
    }
}
