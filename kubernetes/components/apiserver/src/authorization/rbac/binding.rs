//! RoleBindings and ClusterRoleBindings, indexed by subject.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use schema::{Object, ObjectExt};

use crate::{api::User, authentication::username, loopback::informer::Indexer};

/// The cached form of a RoleBinding or ClusterRoleBinding.
pub struct Binding {
    name: String,
    pub namespace: String,
    pub role_kind: String,
    pub role: String,
    subjects: Vec<Subject>,
}

struct Subject {
    kind: String,
    name: String,
    namespace: String,
    /// The user or group name that the subject matches.
    principal: String,
}

/// A binding and the index of its matching subject.
#[derive(Clone)]
pub struct Bound {
    pub binding: Arc<Binding>,
    subject: usize,
}

#[derive(Default)]
struct Subjects {
    users: HashMap<String, Vec<Bound>>,
    groups: HashMap<String, Vec<Bound>>,
}

/// The bindings of all namespaces. ClusterRoleBindings are under the empty namespace.
#[derive(Default)]
pub struct Bindings {
    by_name: HashMap<String, BTreeMap<String, Arc<Binding>>>,
    by_subject: HashMap<String, Subjects>,
}

impl Indexer for Bindings {
    fn insert(&mut self, object: &Arc<Object>) {
        self.remove(object.namespace(), object.name());
        let binding = Arc::new(Binding::parse(object));
        let subjects = self.by_subject.entry(binding.namespace.clone()).or_default();
        for (at, subject) in binding.subjects.iter().enumerate() {
            let bound = Bound { binding: binding.clone(), subject: at };
            subjects.of(&subject.kind).entry(subject.principal.clone()).or_default().push(bound);
        }
        self.by_name.entry(binding.namespace.clone()).or_default().insert(binding.name.clone(), binding);
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        let Some(binding) = self.by_name.get_mut(namespace).and_then(|bindings| bindings.remove(name)) else { return };
        let Some(subjects) = self.by_subject.get_mut(namespace) else { return };
        for subject in &binding.subjects {
            let of_kind = subjects.of(&subject.kind);
            if let Some(bound) = of_kind.get_mut(&subject.principal) {
                bound.retain(|bound| !Arc::ptr_eq(&bound.binding, &binding));
                if bound.is_empty() {
                    of_kind.remove(&subject.principal);
                }
            }
        }
        if subjects.users.is_empty() && subjects.groups.is_empty() {
            self.by_subject.remove(namespace);
        }
    }
}

impl Subjects {
    fn of(&mut self, kind: &str) -> &mut HashMap<String, Vec<Bound>> {
        if kind == "Group" { &mut self.groups } else { &mut self.users }
    }
}

impl Bindings {
    /// The bindings in a namespace that apply to the user, without duplicates.
    pub fn of<'a>(&'a self, user: &'a User, namespace: &str) -> impl Iterator<Item = &'a Bound> {
        let subjects = self.by_subject.get(namespace);
        let by_name = subjects.and_then(|subjects| subjects.users.get(&user.name));
        let by_group = move |group| subjects.and_then(|subjects| subjects.groups.get(group));
        let all = by_name.into_iter().chain(user.groups.iter().filter_map(by_group)).flatten();
        all.filter(|bound| bound.binding.subjects.iter().position(|subject| subject.is(user)) == Some(bound.subject))
    }
}

impl Binding {
    fn parse(binding: &Object) -> Self {
        let subjects = binding.items("/subjects").iter().filter_map(|subject| {
            let kind = subject.text("/kind");
            let name = subject.text("/name");
            let namespace = subject.text("/namespace");
            let principal = match (kind, namespace) {
                ("User" | "Group", _) => name.to_owned(),
                ("ServiceAccount", "") if binding.namespace().is_empty() => return None,
                ("ServiceAccount", "") => username(binding.namespace(), name),
                ("ServiceAccount", _) => username(namespace, name),
                _ => return None,
            };
            Some(Subject { kind: kind.to_owned(), name: name.to_owned(), namespace: namespace.to_owned(), principal })
        });
        Self {
            name: binding.name().to_owned(),
            namespace: binding.namespace().to_owned(),
            role_kind: binding.text("/roleRef/kind").to_owned(),
            role: binding.text("/roleRef/name").to_owned(),
            subjects: subjects.collect(),
        }
    }
}

impl Subject {
    fn is(&self, user: &User) -> bool {
        if self.kind == "Group" { user.groups.contains(&self.principal) } else { user.name == self.principal }
    }
}

impl Bound {
    /// Describes the binding, as in `ClusterRoleBinding "b" of ClusterRole "r" to Group "g"`.
    pub fn describe(&self) -> String {
        let binding = &self.binding;
        let subject = &self.binding.subjects[self.subject];
        let (kind, name) = match binding.namespace.as_str() {
            "" => ("ClusterRoleBinding", binding.name.clone()),
            namespace => ("RoleBinding", format!("{}/{namespace}", binding.name)),
        };
        let principal = match (subject.kind.as_str(), subject.namespace.as_str()) {
            ("ServiceAccount", "") => format!("{}/{}", subject.name, binding.namespace),
            ("ServiceAccount", namespace) => format!("{}/{namespace}", subject.name),
            _ => subject.name.clone(),
        };
        format!("{kind} {name:?} of {} {:?} to {} {principal:?}", binding.role_kind, binding.role, subject.kind)
    }
}
