//! Which servers stop after a recovery or a restore, also if their saved list of the others is out of date.

use serde_json::{Value, json};
use testkit::{Lab, Machine, until};

use crate::backups::backed_up;

const RECORD: &str = "/var/lib/rudder/server.json";

async fn stops_because(server: &Machine, flags: &str, cause: &str) {
    server.spawn(flags);
    until("the former server stops", async || !server.is_running()).await;
    assert!(server.log().contains(cause), "{}", server.log());
}

/// The server waits at its tunnel's address. It returns to its own although the tunnel keeps the default route.
async fn boots_before_its_router(server: &Machine) {
    let address = format!("{}/24 dev eth0", server.address());
    let listens_at = |host: &str| server.must("ss -Hltn").contains(&format!("{host}:2380"));
    server.must(&format!(
        "ip address delete {address}; ip link add wg0 up type veth peer name far; ip link set far up
         ip address add 10.77.0.1/24 dev wg0; ip route replace default dev wg0"
    ));
    server.spawn("");
    until("it listens on the tunnel", async || listens_at("10.77.0.1")).await;
    server.must(&format!("ip address add {address}"));
    until("it listens at its recorded address", async || listens_at(&server.address().to_string())).await;
    server.stop().await;
    server.must("ip link delete wg0; ip route replace default dev eth0");
}

pub async fn a_server_that_was_not_saved_is_asked_all_the_same(lab: Lab) {
    let [former, survivor] = lab.servers("").await;
    tokio::join!(former.stop(), survivor.stop());
    boots_before_its_router(&former).await;
    survivor.must("rudder member recover --yes");
    survivor.start("").await;

    // As if it had been killed right after the other server was admitted.
    let mut record: Value = serde_json::from_str(&former.must(&format!("cat {RECORD}"))).unwrap();
    assert_eq!(std::mem::replace(&mut record["others"], json!([])), json!([survivor.url()]));
    let cause = format!("was recovered at {}", survivor.url());
    former.write(RECORD, record.to_string());
    stops_because(&former, "", &cause).await;

    former.write(RECORD, record.to_string());
    for command in ["rudder member recover --yes", "rudder member recover --yes --force"] {
        former.refused(command, &cause);
    }
    former.join_server(&survivor, "").await;
    assert!(survivor.must("rudder member list").contains(&former.url()));
    former.must("test -d /var/lib/rudder/store/former && test ! -e /var/lib/rudder/store/recovery");
}

pub async fn a_rollback_without_flags_leaves_one_cluster(lab: Lab) {
    let [a, b, c] = lab.servers("").await;
    backed_up(&a, &a.client(), "", 1).await;
    a.stop().await;

    // The others may go on serving behind a partition, so they are not counted as replaced.
    a.cut_off();
    let printed = a.must("rudder restore --dry-run");
    assert!(printed.contains("These servers still run or cannot be reached"), "{printed}");
    a.heal();

    tokio::join!(b.stop(), c.stop());
    let printed = a.must("rudder restore");
    assert!(printed.contains("Its other servers stop for good"), "{printed}");
    // They have a majority, and serve before the restored server starts.
    tokio::join!(b.start(""), c.start(""));
    a.start("").await;
    for server in [&b, &c] {
        server.exited().await;
        assert!(server.log().contains("was replaced by a restore"), "{}", server.log());
    }
}

pub async fn only_a_replacement_stops_a_serving_majority(lab: Lab) {
    let [a, b, c] = lab.servers("").await;
    c.stop().await;
    c.cut_off();
    c.must("rudder member recover --yes");
    c.start("").await;
    c.heal();
    for server in [&a, &b] {
        until("the majority warns", async || {
            assert!(server.is_running(), "{}", server.log());
            server.log().contains("two clusters run with the same keys")
        })
        .await;
    }
    for (server, rival) in [(&a, &c), (&c, &a)] {
        until("both clusters show the other", async || {
            let (_, screen) = server.run("rudder status");
            screen.lines().any(|line| line.contains("two clusters run") && line.contains(rival.name()))
        })
        .await;
    }
    a.restart().await;

    // A trial does not even stop a server that has been off since before it.
    backed_up(&c, &c.client(), "", 1).await;
    tokio::join!(a.stop(), c.stop());
    let restore = format!("rudder restore --force --from-server {}", c.must("cat /var/lib/rudder/backup-series"));
    assert!(c.must(&restore).contains("is a TEST RESTORE"));
    c.start("--backup=false").await;
    a.start("").await;

    c.stop().await;
    c.must(&format!("{restore} --replace"));
    c.start("").await;
    for server in [&a, &b] {
        server.exited().await;
        assert!(server.log().contains("was replaced by a restore"), "{}", server.log());
    }
    // The claims of a deleted Node would go back to their copies.
    let printed = a.must("rudder reset --yes");
    assert!(!printed.contains("delete node"), "{printed}");
}
