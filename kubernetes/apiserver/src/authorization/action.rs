use crate::{RequestInfo, Status, User, qualified};

/// What someone wants to do. Besides the verbs of requests there are those that only rules know: `bind`, `escalate`,
/// `impersonate`, `approve`, `sign`, `use`…
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Action<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub version: &'a str,
    /// Empty for paths that are no resources.
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// Only for what is no resource.
    pub path: &'a str,
    /// The field selector of a list, watch or deletecollection, as asked.
    pub fields: &'a str,
    /// The label selector, likewise.
    pub labels: &'a str,
}

impl<'a> From<&'a RequestInfo> for Action<'a> {
    fn from(info: &'a RequestInfo) -> Self {
        if !info.is_resource {
            return Self { verb: info.verb.as_str(), path: &info.path, ..Self::default() };
        }
        Self {
            verb: info.verb.as_str(),
            group: &info.group,
            version: &info.version,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
            ..Self::default()
        }
    }
}

impl<'a> Action<'a> {
    /// The field selector's terms: the field, whether it must equal the value, and the value. A selector with escapes
    /// has none here, which makes the question broader and so cannot allow more.
    pub(super) fn field_terms(&self) -> impl Iterator<Item = (&'a str, bool, &'a str)> + use<'a> {
        let fields = if self.fields.contains('\\') { "" } else { self.fields };
        fields.split(',').filter_map(|term| {
            let (field, value) = term.split_once('=')?;
            Some(match field.strip_suffix('!') {
                Some(field) => (field, false, value),
                None => (field, true, value.strip_prefix('=').unwrap_or(value)),
            })
        })
    }

    /// With the name of the one object that a list or watch selects: rules are about that object then.
    pub fn with_selected_name(mut self) -> Self {
        if self.name.is_empty() && ["list", "watch"].contains(&self.verb) {
            let selected = self.field_terms().find(|(field, is_equal, _)| *field == "metadata.name" && *is_equal);
            self.name = selected.map_or("", |(_, _, name)| name);
        }
        self
    }

    /// `pods/exec`, as rules name it.
    pub fn full_resource(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.to_owned()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }

    /// The 403 that tells `user` what they may not do, with the authorizer's reason, if there is one.
    pub fn forbidden(&self, user: &User, reason: &str) -> Status {
        let mut why = if self.resource.is_empty() {
            format!("User {:?} cannot {} path {:?}", user.name, self.verb, self.path)
        } else {
            let scope = match self.namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace {namespace:?}"),
            };
            let (user, verb, resource, group) = (&user.name, self.verb, self.full_resource(), self.group);
            format!("User {user:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}")
        };
        if !reason.is_empty() {
            why.push_str(": ");
            why.push_str(reason);
        }
        Status::forbidden(self.group, self.resource, self.name, &why)
    }

    /// `deployments.apps`
    pub fn qualified(&self) -> String {
        qualified(self.group, self.resource)
    }
}

/// What the authorizer says of an action.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    /// Refused by a mode, and not only allowed by none.
    pub denied: bool,
    pub reason: String,
}

impl Decision {
    pub fn allow(reason: impl Into<String>) -> Self {
        Self { allowed: true, denied: false, reason: reason.into() }
    }

    pub fn deny(reason: impl Into<String>) -> Self {
        Self { allowed: false, denied: true, reason: reason.into() }
    }

    pub fn no_opinion(reason: impl Into<String>) -> Self {
        Self { allowed: false, denied: false, reason: reason.into() }
    }
}
