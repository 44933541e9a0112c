//! Impersonation through the `Impersonate-*` headers.
//!
//! Constrained impersonation needs a permission for the identity (`impersonate:user-info`) and one for the action
//! (`impersonate-on:user-info:list`). The legacy `impersonate` verb covers every action.

use std::{collections::BTreeMap, sync::Arc};

use http::HeaderMap;

use super::{Action, Authorizer};
use crate::{
    api::{RequestInfo, Status, User},
    authentication::{
        ANONYMOUS, AUTHENTICATED, HeaderError, UNAUTHENTICATED, extra_headers, header_text, service_account_groups,
    },
};

const AUTHENTICATION: &str = "authentication.k8s.io";
/// With this many groups or extra values, a wildcard permission is checked first.
const WILDCARD_THRESHOLD: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The node on which the requesting service account's pod runs.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    Legacy,
}

/// The result of a successful impersonation.
#[derive(Debug, Clone, PartialEq)]
pub struct Impersonated {
    pub user: Arc<User>,
    /// The constrained mode that allowed it, such as `user-info`. `None` for legacy impersonation.
    pub constraint: Option<&'static str>,
}

impl Mode {
    const ALL: [Mode; 5] =
        [Mode::AssociatedNode, Mode::ArbitraryNode, Mode::ServiceAccount, Mode::UserInfo, Mode::Legacy];

    fn name(self) -> &'static str {
        match self {
            Mode::AssociatedNode => "associated-node",
            Mode::ArbitraryNode => "arbitrary-node",
            Mode::ServiceAccount => "serviceaccount",
            Mode::UserInfo => "user-info",
            Mode::Legacy => "",
        }
    }

    fn applies(self, user: &User, wanted: &User) -> bool {
        let only_name = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        match self {
            Mode::AssociatedNode => {
                let own = user.extra.get("authentication.kubernetes.io/node-name").map(Vec::as_slice);
                only_name
                    && service_account(&user.name).is_some()
                    && node(&wanted.name).is_some_and(|node| own == Some(&[node.to_owned()]))
            }
            Mode::ArbitraryNode => only_name && node(&wanted.name).is_some(),
            Mode::ServiceAccount => only_name && service_account(&wanted.name).is_some(),
            Mode::UserInfo => node(&wanted.name).is_none() && service_account(&wanted.name).is_none(),
            Mode::Legacy => true,
        }
    }
}

impl Authorizer {
    /// The impersonated user, if the headers request one. Fails with 403 if `user` lacks permission.
    pub async fn impersonate(
        &self,
        user: &User,
        info: &RequestInfo,
        headers: &HeaderMap,
    ) -> Result<Option<Impersonated>, Status> {
        let Some(wanted) = requested_user(headers)? else { return Ok(None) };
        let mut first: Option<Status> = None;
        for mode in Mode::ALL.into_iter().filter(|mode| mode.applies(user, &wanted)) {
            match self.impersonate_by(mode, user, &wanted, info).await {
                Ok(user) => {
                    let constraint = (mode != Mode::Legacy).then(|| mode.name());
                    return Ok(Some(Impersonated { user: Arc::new(user), constraint }));
                }
                Err(status) => first = first.or(Some(status)),
            }
        }
        Err(first.unwrap_or_else(|| Status::internal("all impersonation modes failed")))
    }

    async fn check(&self, user: &User, action: &Action<'_>) -> Result<(), Status> {
        let decision = self.authorize(user, action).await;
        if decision.allowed { Ok(()) } else { Err(action.forbidden(user, &decision.reason)) }
    }

    async fn impersonate_by(&self, mode: Mode, user: &User, wanted: &User, info: &RequestInfo) -> Result<User, Status> {
        let is_constrained = mode != Mode::Legacy;
        let verb = if is_constrained { format!("impersonate:{}", mode.name()) } else { "impersonate".to_owned() };
        if is_constrained {
            let verb = format!("impersonate-on:{}:{}", mode.name(), info.verb);
            self.check(user, &Action { verb: &verb, ..Action::from(info) }).await?;
        }
        let action = Action { verb: &verb, group: AUTHENTICATION, version: "v1", ..Action::default() };
        // The legacy verb treats users and groups as resources of the core group.
        let named = Action { group: if is_constrained { AUTHENTICATION } else { "" }, ..action };
        let forbid = |action: Action<'_>, why: &str| Err(action.forbidden(user, why));
        let mut actual = wanted.clone();

        let mut by_name = Action { resource: "users", name: &wanted.name, ..named };
        let none = |what: &str| format!("when impersonating a {what}, cannot impersonate groups {:?}", wanted.groups);
        if let Some(node) = node(&wanted.name).filter(|_| is_constrained) {
            by_name = Action { resource: "nodes", name: node, ..named };
            if !wanted.groups.is_empty() {
                return forbid(by_name, &none("node"));
            }
            actual.groups = vec!["system:nodes".to_owned()];
            if mode == Mode::AssociatedNode {
                by_name.name = "*";
            }
        } else if let Some((namespace, name)) = service_account(&wanted.name) {
            by_name = Action { resource: "serviceaccounts", namespace, name, ..named };
            if wanted.groups.is_empty() {
                actual.groups = service_account_groups(namespace);
            } else if is_constrained {
                return forbid(by_name, &none("service account"));
            }
        }
        self.check(user, &by_name).await?;
        if !wanted.uid.is_empty() {
            self.check(user, &Action { resource: "uids", name: &wanted.uid, ..action }).await?;
        }
        self.check_groups(is_constrained, user, &wanted.groups, Action { resource: "groups", ..named }).await?;
        self.check_extra(is_constrained, user, &wanted.extra, Action { resource: "userextras", ..action }).await?;

        let group = if actual.name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
        if ![group, UNAUTHENTICATED].iter().any(|group| actual.groups.iter().any(|own| own == group)) {
            actual.groups.push(group.to_owned());
        }
        Ok(actual)
    }

    async fn check_groups(
        &self,
        is_constrained: bool,
        user: &User,
        groups: &[String],
        action: Action<'_>,
    ) -> Result<(), Status> {
        if is_constrained {
            if groups.iter().any(String::is_empty) {
                return Err(action.forbidden(user, "impersonating the empty string group is not allowed"));
            }
            if let Some(name) = groups.iter().find(|group| *group == "system:masters") {
                let why = "impersonating the system:masters group is not allowed";
                return Err(Action { name, ..action }.forbidden(user, why));
            }
            if groups.len() >= WILDCARD_THRESHOLD && self.authorize(user, &Action { name: "*", ..action }).await.allowed
            {
                return Ok(());
            }
        }
        for group in groups {
            self.check(user, &Action { name: group, ..action }).await?;
        }
        Ok(())
    }

    async fn check_extra(
        &self,
        is_constrained: bool,
        user: &User,
        extra: &BTreeMap<String, Vec<String>>,
        action: Action<'_>,
    ) -> Result<(), Status> {
        if is_constrained {
            if let Some(why) = extra.iter().find_map(|(key, values)| validate_extra(key, values)) {
                return Err(action.forbidden(user, why));
            }
            let count: usize = extra.values().map(Vec::len).sum();
            let all = Action { subresource: "*", name: "*", ..action };
            if (extra.len() >= WILDCARD_THRESHOLD || count >= WILDCARD_THRESHOLD)
                && self.authorize(user, &all).await.allowed
            {
                return Ok(());
            }
        }
        for (key, values) in extra {
            for value in values {
                self.check(user, &Action { subresource: key, name: value, ..action }).await?;
            }
        }
        Ok(())
    }
}

fn validate_extra(key: &str, values: &[String]) -> Option<&'static str> {
    if key.is_empty() {
        return Some("impersonating the empty string key in extra is not allowed");
    }
    let is_valid = key.split_once('/').is_some_and(|(domain, path)| {
        is_subdomain(domain) && !path.is_empty() && path.bytes().all(|byte| byte.is_ascii_graphic())
    });
    if !is_valid {
        return Some("impersonating an invalid key in extra is not allowed");
    }
    values.iter().any(String::is_empty).then_some("impersonating the empty string value in extra is not allowed")
}

/// The user that the headers request.
fn requested_user(headers: &HeaderMap) -> Result<Option<User>, Status> {
    let invalid = |error: HeaderError| Status::bad_request(error.to_string());
    let text = |name: &str| headers.get(name).map_or(Ok(String::new()), header_text).map_err(invalid);
    let groups = headers.get_all("impersonate-group").iter().map(header_text);
    let user = User {
        name: text("impersonate-user")?,
        uid: text("impersonate-uid")?,
        groups: groups.collect::<Result<_, _>>().map_err(invalid)?,
        extra: extra_headers(headers, "impersonate-extra-").map_err(invalid)?,
    };
    if !user.name.is_empty() {
        return Ok(Some(user));
    }
    if user.uid.is_empty() && user.groups.is_empty() && user.extra.is_empty() {
        return Ok(None);
    }
    let asked = format!("the uid {:?}, groups {:?} and extra fields {:?}", user.uid, user.groups, user.extra);
    Err(Status::bad_request(format!("requested {asked} without impersonating a user name")))
}

/// Whether the text consists of lower-case letters, digits and inner dashes.
fn is_dns_label(text: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty() && text.bytes().all(is_inner) && !text.starts_with('-') && !text.ends_with('-')
}

fn is_subdomain(text: &str) -> bool {
    text.len() <= 253 && text.split('.').all(is_dns_label)
}

/// Splits a service account's user name into namespace and name.
pub(super) fn service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (is_dns_label(namespace) && namespace.len() <= 63 && is_subdomain(name)).then_some((namespace, name))
}

/// The node name in a `system:node:` user name.
fn node(user: &str) -> Option<&str> {
    user.strip_prefix("system:node:").filter(|name| is_subdomain(name))
}
