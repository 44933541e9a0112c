//! The page when a user's rights are unusual, or end.

use proto::{
    authpb::Permission,
    etcdserverpb::{
        AuthRoleGrantPermissionRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
        AuthUserRevokeRoleRequest, AuthenticateRequest, auth_client::AuthClient,
    },
};
use tonic::{Request, transport::Channel};

use super::{at, console, kv, log_in, put_all, turn_auth_on};
use crate::{browser::Page, member::Member};

/// The administrator's connection.
struct Root {
    auth: AuthClient<Channel>,
    token: String,
}

impl Root {
    async fn enable_auth(member: &Member) -> Root {
        turn_auth_on(member).await;
        let mut auth = AuthClient::connect(member.endpoint()).await.unwrap();
        let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
        let token = auth.authenticate(login).await.unwrap().into_inner().token;
        Root { auth, token }
    }

    fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.token.parse().unwrap());
        request
    }
}

async fn watch_as_reader(member: &Member) -> Page {
    let mut page = Page::open(&console(member)).await;
    page.evaluate(&at("watch", "/a/")).await;
    log_in(&mut page, "reader", "secret").await;
    page.wait_for_text("Watching.").await;
    page
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_no_longer_valid_leads_to_the_login_form() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console", "--bcrypt-cost=4"]);
    let mut root = Root::enable_auth(&member).await;
    let mut page = watch_as_reader(&member).await;
    // This ends the user's tokens, as their expiry does.
    let change = AuthUserChangePasswordRequest { name: "reader".into(), password: "new".into(), ..Default::default() };
    root.auth.user_change_password(root.signed(change)).await.unwrap();
    page.click("Cluster").await;
    log_in(&mut page, "reader", "new").await;
    page.wait_for_text("Members").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_the_users_role_or_the_user() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console", "--bcrypt-cost=4"]);
    let mut root = Root::enable_auth(&member).await;
    let mut page = watch_as_reader(&member).await;
    let revoke = AuthUserRevokeRoleRequest { name: "reader".into(), role: "reader".into() };
    root.auth.user_revoke_role(root.signed(revoke)).await.unwrap();
    page.wait_for_text("Stopped.").await;
    page.wait_for_text("permission denied").await;
    root.auth.user_delete(root.signed(AuthUserDeleteRequest { name: "reader".into() })).await.unwrap();
    page.wait_for("document.querySelector('input[name=password]')").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_may_read_a_range_sees_all_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path(), &["--console", "--bcrypt-cost=4"]);
    put_all(&mut kv(&member).await, (1..=5).map(|number| format!("/r/{number}"))).await;
    let mut root = Root::enable_auth(&member).await;
    let perm = Permission { perm_type: 0, key: "/r/2".into(), range_end: "/r/5".into() };
    let grant = AuthRoleGrantPermissionRequest { name: "reader".into(), perm: Some(perm) };
    root.auth.role_grant_permission(root.signed(grant)).await.unwrap();
    let mut page = Page::open(&console(&member)).await;
    log_in(&mut page, "reader", "secret").await;
    page.wait_for_text("Members").await;
    for view in ["Keys", "Sizes"] {
        page.click(view).await;
        page.click("from /r/2 to before /r/5").await;
        page.wait_for(
            "[...document.querySelectorAll('td a')].map((key) => key.text).sort().join() === '/r/2,/r/3,/r/4'",
        )
        .await;
    }
    page.click("Watch").await;
    page.click("from /r/2 to before /r/5").await;
    page.wait_for_text("Watching.").await;
}
