//! `TokenReview` and `SelfSubjectReview`: virtual resources that are evaluated and not stored.

use schema::{Object, ObjectExt, time};
use serde_json::{Map, Value, json};

use super::{
    Authenticator,
    lookup::{Failure, unavailable},
};
use crate::api::{Status, User};

/// Converts a user to a `UserInfo`.
pub fn user_info(user: &User) -> Value {
    let mut info: Map<String, Value> = Map::new();
    for (field, text) in [("username", &user.name), ("uid", &user.uid)] {
        if !text.is_empty() {
            info.insert(field.to_owned(), text.as_str().into());
        }
    }
    if !user.groups.is_empty() {
        info.insert("groups".to_owned(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        info.insert("extra".to_owned(), json!(user.extra));
    }
    info.into()
}

impl Authenticator {
    /// Handles a create request for `tokenreviews` or `selfsubjectreviews`.
    pub async fn review(&self, user: &User, resource: &str, mut review: Object) -> Result<Object, Status> {
        match resource {
            "tokenreviews" => {
                review["status"] = self.review_token(&review).await?;
                Ok(review)
            }
            "selfsubjectreviews" => Ok(json!({
                "apiVersion": review["apiVersion"], "kind": review["kind"],
                "metadata": {"creationTimestamp": time::format(time::now())},
                "status": {"userInfo": user_info(user)},
            })),
            _ => Err(Status::not_found("authentication.k8s.io", resource, review.name())),
        }
    }

    async fn review_token(&self, review: &Object) -> Result<Value, Status> {
        let token = review.text("/spec/token");
        if token.is_empty() {
            return Err(Status::bad_request("token is required for TokenReview in authentication"));
        }
        let wanted: Vec<String> =
            review.items("/spec/audiences").iter().filter_map(Value::as_str).map(str::to_owned).collect();
        let wanted = if wanted.is_empty() { self.tokens.audiences() } else { &wanted };
        match self.tokens.review(token, wanted).await {
            Ok((user, audiences)) => {
                let mut status = json!({"authenticated": true, "user": user_info(&user)});
                if !audiences.is_empty() {
                    status["audiences"] = audiences.into();
                }
                Ok(status)
            }
            Err(Failure::Invalid(error)) => Ok(json!({"user": {}, "error": error})),
            Err(Failure::Unavailable(cause)) => Err(unavailable(&cause)),
        }
    }
}
