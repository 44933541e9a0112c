//! RoleBindings and ClusterRoleBindings whose role or service accounts do not exist.

use api_types::{
    core::ServiceAccount,
    rbac::{ClusterRole, Role},
};
use schema::{Object, ObjectExt as _};

use crate::{
    Finding, ObjectRef,
    explanation::Diagnosis,
    reader::{Lookup, Reader},
};

pub async fn diagnose(reader: &mut Reader<'_>, binding: &Object) -> Diagnosis {
    let namespace = binding.namespace();
    let name = binding.text("/roleRef/name");
    let mut findings = Vec::new();
    let (role, is_missing) = if binding.text("/roleRef/kind") == "Role" {
        let found = reader.get::<Role>(namespace, name).await;
        (ObjectRef::named::<Role>(namespace, name), matches!(found, Lookup::Missing))
    } else {
        let found = reader.get::<ClusterRole>("", name).await;
        (ObjectRef::named::<ClusterRole>("", name), matches!(found, Lookup::Missing))
    };
    let state = format!("it refers to the {role}");
    if is_missing {
        let cause = format!("The {role} does not exist, so the binding grants nothing.");
        let next = "Create the role, or create the binding again with the right kind and name in roleRef.";
        findings.push(Finding::new("MissingRole", cause, next).at(role));
    }
    for subject in binding.items("/subjects") {
        if subject.text("/kind") != "ServiceAccount" {
            continue;
        }
        let own = subject.text("/namespace");
        let name = subject.text("/name");
        let namespace = if own.is_empty() { namespace } else { own };
        if matches!(reader.get::<ServiceAccount>(namespace, name).await, Lookup::Missing) {
            let account = ObjectRef::named::<ServiceAccount>(namespace, name);
            let cause = format!("Its subject, the {account}, does not exist.");
            let next = "Correct the subject's name and namespace, or create the service account.";
            findings.push(Finding::new("MissingSubject", cause, next).at(account));
        }
    }
    reader.checked("that the roles and service accounts of bindings exist");
    Diagnosis { state, findings }
}
