//! Routes that forward to each other.

use super::*;
use crate::config::{ANY_HOST, HeaderChanges, Retry, Stream};

fn requests(fixture: &Fixture, name: &str) -> u64 {
    let routes = fixture.proxy.metrics().routes.into_iter();
    routes.filter(|route| route.source.name == name).flat_map(|route| route.statuses).sum()
}

#[tokio::test]
async fn a_request_in_a_loop_gets_508_whatever_the_routes_do() {
    let remove = vec!["x-rudder-hops".into(), "x_rudder_hops".into()];
    let hide = Filter::RequestHeaders(HeaderChanges { remove, ..HeaderChanges::default() });
    let mirror = Filter::Mirror { backend: "web".into(), numerator: 1, denominator: 1 };
    let retry = Retry { attempts: 2, codes: vec![508], ..Retry::default() };
    // The first two passes multiply a request, and six more follow.
    for (name, is_http2, filters, retry, passes) in [
        ("loop", false, vec![], None, 8),
        ("loop-hidden", true, vec![hide], None, 8),
        ("loop-mirrored", false, vec![mirror], None, 1 + 2 + 4 * 6),
        ("loop-retried", false, vec![], Some(retry), 1 + 3 + 9 * 6),
    ] {
        let one = Fixture::new(&[]).await;
        let other = Fixture::new(&[]).await;
        let source = Source { name: name.into(), ..Source::default() };
        let routes = vec![Route { source, filters, retry, targets: to_backend("web"), ..Route::default() }];
        for (from, to) in [(&one, &other), (&other, &one)] {
            from.set_backend("web", Backend { endpoints: vec![to.http], is_http2, ..Backend::default() });
            let site = Site { routes: routes.clone(), ..Site::default() };
            from.proxy.update(Update { sites: vec![site_at(80, "a.test", site)], ..Update::default() });
        }
        check(&one.ask("GET /", "Host: a.test\n\n").await, &["HTTP/1.1 508", "to each other"], &[]);
        until(|| requests(&one, name) >= passes).await;
        assert_eq!(requests(&one, name), passes, "{name}");
    }
}

#[tokio::test]
async fn a_connection_in_a_loop_is_closed() {
    let fixture = Fixture::new(&[]).await;
    let (listener, address) = listener().await;
    let port = address.port();
    let mut settings = Settings::default();
    settings.reach.nodes.insert(address.ip());
    settings.node_port_addresses.push(address.ip());
    let source = Source { name: "loop-of-streams".into(), ..Source::default() };
    let site = Site { stream: Some(Stream { source, filters: vec![], targets: to_backend("web") }), ..Site::default() };
    fixture.set_endpoints(&[address]);
    fixture.proxy.update(Update {
        settings: Some(settings),
        frontends: vec![(port, Some(Frontend { transport: Transport::Tcp, public_port: port, gateway: 1 }))],
        sites: vec![site_at(port, ANY_HOST, site)],
        ..Update::default()
    });
    tokio::spawn(fixture.proxy.clone().accept(Arc::new(listener), port));
    for round in 1..=2 {
        assert!(TcpStream::connect(address).await.unwrap().read_u8().await.is_err());
        until(|| fixture.proxy.budget.usage().connections == 0).await;
        assert_eq!(requests(&fixture, "loop-of-streams"), round * (table::MAX_RELAYS as u64 + 1));
    }
    assert_eq!(fixture.proxy.budget.usage().shed, 0);
}
