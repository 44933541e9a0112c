//! The CEL `authorizer` library: `authorizer.group('').resource('pods').check('get').allowed()`.
//!
//! CEL evaluation is synchronous, but authorization may call a webhook. A check without a cached decision therefore
//! aborts the evaluation. The decision is awaited and the expression is evaluated again.

use std::{borrow::Cow, fmt, rc::Rc};

use cel_rules::{Failure, Host, Val};
use parking_lot::Mutex;
use schema::validate::formats;

use crate::{
    api::{Attributes, User},
    authentication::{service_account_groups, username},
    authorization::{Action, Authorizer, Decision},
};

type CelResult<'a> = Result<Val<'a>, Failure>;

/// Upstream's CEL cost of one authorization check.
const CHECK_COST: u64 = 350_000;

#[derive(Clone, PartialEq)]
struct Check {
    user: User,
    verb: String,
    target: Target,
}

/// The authorization decisions made for one request.
#[derive(Default)]
pub struct DecisionCache {
    known: Mutex<Vec<(Check, Decision)>>,
    pending: Mutex<Option<Check>>,
}

impl DecisionCache {
    /// Evaluates until no check is pending. Each check is authorized once, and the cost budget bounds their number.
    pub async fn resolve<T>(&self, authorizer: &Authorizer, evaluate: impl Fn() -> T) -> T {
        crate::budget::offload().await;
        loop {
            let value = evaluate();
            let Some(check) = self.pending.lock().take() else { return value };
            let decision = authorizer.authorize(&check.user, &check.target.action(&check.verb)).await;
            self.known.lock().push((check, decision));
        }
    }

    fn decision(&self, check: Check) -> Result<Decision, Failure> {
        if let Some((_, decision)) = self.known.lock().iter().find(|(known, _)| *known == check) {
            return Ok(decision.clone());
        }
        self.pending.lock().get_or_insert(check);
        Err(Failure::new("the authorizer has not answered yet"))
    }
}

/// The stage of the builder chain, which determines the CEL type.
#[derive(Clone, PartialEq)]
enum Step {
    Start,
    Path,
    Group,
    Resource,
    Decided(Decision),
}

#[derive(Clone, Default, PartialEq)]
struct Target {
    path: String,
    group: String,
    resource: String,
    subresource: String,
    namespace: String,
    name: String,
    fields: String,
    labels: String,
}

impl Target {
    fn action<'a>(&'a self, verb: &'a str) -> Action<'a> {
        Action {
            verb,
            group: &self.group,
            version: "*",
            resource: &self.resource,
            subresource: &self.subresource,
            namespace: &self.namespace,
            name: &self.name,
            path: &self.path,
            fields: &self.fields,
            labels: &self.labels,
        }
    }
}

#[derive(Clone)]
pub struct AuthorizerValue<'a> {
    decisions: &'a DecisionCache,
    attributes: &'a Attributes,
    user: Cow<'a, User>,
    step: Step,
    target: Target,
}

impl<'a> AuthorizerValue<'a> {
    pub fn new(decisions: &'a DecisionCache, attributes: &'a Attributes) -> Self {
        let user = Cow::Borrowed(&*attributes.user);
        Self { decisions, attributes, user, step: Step::Start, target: Target::default() }
    }

    /// Returns the next value in the builder chain.
    fn then(&self, step: Step, change: impl FnOnce(&mut Target)) -> CelResult<'a> {
        let mut next = self.clone();
        next.step = step;
        change(&mut next.target);
        Ok(Val::Host(Rc::new(next)))
    }

    /// As upstream, the account is not in the group `system:authenticated`.
    fn service_account(&self, namespace: &str, name: &str) -> CelResult<'a> {
        if !formats::dns_subdomain(name).is_empty() {
            return Err(Failure::new("Invalid service account name"));
        }
        if !formats::dns_label(namespace).is_empty() {
            return Err(Failure::new("Invalid service account namespace"));
        }
        let user =
            User { name: username(namespace, name), groups: service_account_groups(namespace), ..User::default() };
        Ok(Val::Host(Rc::new(Self { user: Cow::Owned(user), ..self.clone() })))
    }

    fn check(&self, verb: String) -> CelResult<'a> {
        let check = Check { user: self.user.clone().into_owned(), verb, target: self.target.clone() };
        self.then(Step::Decided(self.decisions.decision(check)?), |_| {})
    }
}

impl fmt::Debug for AuthorizerValue<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.type_name())
    }
}

impl<'a> Host<'a> for AuthorizerValue<'a> {
    fn type_name(&self) -> &'static str {
        match self.step {
            Step::Start => "kubernetes.authorization.Authorizer",
            Step::Path => "kubernetes.authorization.PathCheck",
            Step::Group => "kubernetes.authorization.GroupCheck",
            Step::Resource => "kubernetes.authorization.ResourceCheck",
            Step::Decided(_) => "kubernetes.authorization.Decision",
        }
    }

    fn cost(&self, name: &str) -> u64 {
        if name == "check" { CHECK_COST } else { 1 }
    }

    fn field(&self, name: &str) -> Option<CelResult<'a>> {
        let of = self.attributes;
        (name == "requestResource" && self.step == Step::Start).then(|| {
            self.then(Step::Resource, |target| {
                *target = Target {
                    group: of.group.clone(),
                    resource: of.resource.clone(),
                    subresource: of.subresource.clone(),
                    namespace: of.namespace.clone(),
                    name: of.name.clone(),
                    ..Target::default()
                };
            })
        })
    }

    fn call(&self, name: &str, arguments: &[Val<'a>]) -> Option<CelResult<'a>> {
        let text = |at: usize| arguments.get(at).and_then(Val::as_text).map(str::to_owned);
        if let Step::Decided(decision) = &self.step {
            return Some(Ok(match name {
                "allowed" => Val::Bool(decision.allowed),
                "reason" => Val::text(decision.reason.clone()),
                "errored" => Val::Bool(false),
                "error" => Val::text(""),
                _ => return None,
            }));
        }
        Some(match (&self.step, name, text(0)?) {
            (Step::Start, "path", path) if path.trim().is_empty() => Err(Failure::new("path must not be empty")),
            (Step::Start, "path", path) => self.then(Step::Path, |target| target.path = path),
            (Step::Start, "group", group) => self.then(Step::Group, |target| target.group = group),
            (Step::Start, "serviceAccount", namespace) => self.service_account(&namespace, &text(1)?),
            (Step::Group, "resource", resource) if resource.trim().is_empty() => {
                Err(Failure::new("resource must not be empty"))
            }
            (Step::Group, "resource", resource) => self.then(Step::Resource, |target| target.resource = resource),
            (Step::Resource, "subresource", name) => self.then(Step::Resource, |target| target.subresource = name),
            (Step::Resource, "namespace", name) => self.then(Step::Resource, |target| target.namespace = name),
            (Step::Resource, "name", name) => self.then(Step::Resource, |target| target.name = name),
            (Step::Resource, "fieldSelector", text) => self.then(Step::Resource, |target| target.fields = text),
            (Step::Resource, "labelSelector", text) => self.then(Step::Resource, |target| target.labels = text),
            (Step::Path | Step::Resource, "check", verb) => self.check(verb),
            _ => return None,
        })
    }
}
