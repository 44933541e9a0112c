use crate::api::{RequestInfo, Status, User, qualified};

/// The attributes of an authorization check. Besides request verbs, `verb` can be one that exists only in
/// authorization, such as `bind`, `escalate`, `impersonate`, `approve`, `sign` or `use`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Action<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub version: &'a str,
    /// Empty for a non-resource request.
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// Set only for a non-resource request.
    pub path: &'a str,
    /// The raw field selector of a list, watch or deletecollection.
    pub fields: &'a str,
    /// The raw label selector of a list, watch or deletecollection.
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
    /// Whether the action is on a resource and not on a path. The resource's name may be empty: a token's default
    /// audience is checked so, and a SubjectAccessReview may omit it.
    pub(super) fn is_resource(&self) -> bool {
        !self.resource.is_empty() || self.path.is_empty() && !self.version.is_empty()
    }

    /// The field selector's requirements as (field, is equality, value). A selector with escapes yields none, which
    /// broadens the check and so cannot allow more.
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

    /// Takes the name from the `metadata.name` selector of a list or watch, so that `resourceNames` rules apply.
    pub(crate) fn with_selected_name(mut self) -> Self {
        if self.name.is_empty() && ["list", "watch"].contains(&self.verb) {
            let selected = self.field_terms().find(|(field, is_equal, _)| *field == "metadata.name" && *is_equal);
            self.name = selected.map_or("", |(_, _, name)| name);
        }
        self
    }

    /// The resource and subresource as RBAC rules spell them, such as `pods/exec`.
    pub(crate) fn full_resource(&self) -> String {
        if self.subresource.is_empty() {
            self.resource.to_owned()
        } else {
            format!("{}/{}", self.resource, self.subresource)
        }
    }

    /// The 403 for this action, with the authorizer's reason if there is one.
    pub fn forbidden(&self, user: &User, reason: &str) -> Status {
        let mut why = if !self.is_resource() {
            format!("User {:?} cannot {} path {:?}", user.name, self.verb, self.path)
        } else {
            let scope = match self.namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace {namespace:?}"),
            };
            let user = &user.name;
            let verb = self.verb;
            let resource = self.full_resource();
            let group = self.group;
            format!("User {user:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}")
        };
        if !reason.is_empty() {
            why.push_str(": ");
            why.push_str(reason);
        }
        Status::forbidden(self.group, self.resource, self.name, &why)
    }

    /// The resource with its group, such as `deployments.apps`.
    pub fn qualified(&self) -> String {
        qualified(self.group, self.resource)
    }
}

/// An authorizer's decision: allow, deny or no opinion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    /// Whether an authorizer explicitly denied the action, as opposed to having no opinion.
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

    pub(crate) fn no_opinion(reason: impl Into<String>) -> Self {
        Self { allowed: false, denied: false, reason: reason.into() }
    }
}
