//! The released names of [`schema::changes`].

use schema::{Object, changes};

pub fn yaml(object: &Object, before: Option<&Object>, show_secrets: bool) -> String {
    changes::yaml(object, before, show_secrets)
}

pub fn writer<'a>(before: Option<&Object>, after: &'a Object) -> Option<&'a Object> {
    changes::writer(before, after)
}

pub fn fields(before: &Object, after: &Object) -> Vec<String> {
    changes::fields(before, after)
}
