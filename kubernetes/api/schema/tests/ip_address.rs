//! Validation of an IPAddress's name.

use schema::validate::Change;
use serde_json::json;

#[test]
fn the_detail_of_an_invalid_name_does_not_depend_on_its_characters() {
    let resource = schema::resource("networking.k8s.io", "v1", "ipaddresses").unwrap();
    let invalid = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
    for (name, detail) in [
        ("a", invalid),
        ("a: b", invalid),
        ("010.0.0.1", "must not have leading 0s"),
        ("2001:DB8::1", r#"must be in canonical form ("2001:db8::1")"#),
    ] {
        let new = json!({"metadata": {"name": name}, "spec": {"parentRef": {"resource": "services", "name": "a"}}});
        let errors = Change { resource, subresource: "", new: &new, old: None }.validate();
        assert_eq!(errors[0].message, format!("Invalid value: {name:?}: {detail}"));
    }
}
