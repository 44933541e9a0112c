use std::{net::IpAddr, ops::Range};

use super::*;
use crate::kernel::{
    Field, Protocol, Rule,
    command::{SetType, Values},
    element::{Key, Value},
    exec,
    ruleset::MESSAGES,
};

fn definition() -> Commands {
    use Field::{Destination, Port, Random, Source};
    let mut commands = Commands::default();
    let endpoints = SetType::new(&[Destination, Port, Random(2)], Values::Endpoints);
    for (name, kind) in [
        ("addresses", SetType::new(&[Source], Values::None)),
        ("verdicts", SetType::new(&[Destination, Field::Protocol, Port], Values::Verdicts)),
        ("endpoints", SetType { protocol: Some(Protocol::Tcp), ..endpoints }),
        ("sources", SetType::new(&[Destination, Field::Protocol, Port, Source, Source], Values::None)),
    ] {
        commands.add_set(Family::V4, name, kind);
    }
    commands.chain(Family::V4, "target", [Rule::new(Family::V4).accept()]);
    commands
}

fn new_chain() -> Commands {
    let mut commands = Commands::default();
    commands.chain(Family::V4, "new", []);
    commands
}

/// Runs the test on a thread with a network namespace of its own, which the threads that it starts inherit.
fn in_namespace(test: impl AsyncFnOnce(Table) + Send + 'static) {
    test_machine::Namespaces::network().unwrap().run(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let mut table = Table::new("t");
            table.ensure(&definition()).await.unwrap();
            test(table).await;
        });
    });
}

fn addresses(numbers: Range<u32>) -> Vec<Element> {
    let key = |number: u32| Key::Address(number.to_be_bytes().into());
    numbers.map(|number| Element { set: "addresses".into(), key: key(number), value: Value::None }).collect()
}

async fn update(table: &mut Table, removed: Vec<Element>, added: Vec<Element>) {
    let before = table.generation.read().await;
    assert!(table.update(&Transaction { commands: Commands::default(), removed, added }).await.unwrap());
    assert_eq!(table.generation.read().await, before, "our elements do not make other tables due for a check");
}

async fn nft(commands: &str) -> String {
    exec::run("nft", &["-f", "-"], commands).await.unwrap()
}

async fn is_intact_after(table: &mut Table, commands: &str) -> bool {
    nft(commands).await;
    table.is_intact().await
}

#[test]
fn a_batch_writes_the_same_elements_as_nft() {
    in_namespace(async |mut table| {
        let address = IpAddr::from([10, 96, 0, 1]);
        let verdicts = [Value::Drop, Value::Jump("target".into()), Value::Goto("target".into())];
        let verdicts = Protocol::ALL.into_iter().zip(verdicts);
        let mut elements = addresses(1..3);
        elements.extend(verdicts.map(|(protocol, value)| Element {
            set: "verdicts".into(),
            key: Key::Port(address, protocol, 300),
            value,
        }));
        let value = Value::Endpoint("10.1.0.2:8080".parse().unwrap());
        elements.push(Element { set: "endpoints".into(), key: Key::Index(address, 80, 258), value });
        let key = Key::Sources(address, Protocol::Udp, 53, "192.0.2.0/25".parse().unwrap());
        elements.push(Element { set: "sources".into(), key, value: Value::None });
        update(&mut table, Vec::new(), elements.clone()).await;
        let again = Transaction { commands: Commands::default(), removed: elements.clone(), added: elements.clone() };
        assert!(is_intact_after(&mut table, &again.text("t")).await);

        update(&mut table, elements, Vec::new()).await;
        assert!(!nft("list ruleset").await.contains("elements"));
        assert!(is_intact_after(&mut table, "add table inet other").await);
    });
}

#[test]
fn our_writes_do_not_hide_those_of_another_program() {
    in_namespace(async |mut table| {
        update(&mut table, Vec::new(), addresses(1..3)).await;
        nft("add element ip t addresses { 9.9.9.9 }").await;
        update(&mut table, addresses(1..2), addresses(3..4)).await;
        assert!(!table.update(&Transaction { commands: new_chain(), ..Transaction::default() }).await.unwrap());
        assert!(!table.is_intact().await);
    });
}

#[test]
fn a_large_set_is_followed_while_it_shrinks_and_its_flush_is_noticed() {
    in_namespace(async |mut table| {
        // The batch is larger than a socket's default buffer.
        table.rewrite(&definition(), || addresses(0..20_000).into_iter()).await.unwrap();
        let with_rule = Transaction { commands: new_chain(), removed: addresses(0..5), added: Vec::new() };
        assert!(table.update(&with_rule).await.unwrap());
        update(&mut table, addresses(5..19_990), Vec::new()).await;
        assert!(is_intact_after(&mut table, "add table inet other").await);
        update(&mut table, Vec::new(), addresses(0..1000)).await;
        assert!(!is_intact_after(&mut table, "flush set ip t addresses").await);
    });
}

#[test]
fn a_changed_chain_is_read_back_alone_and_makes_no_table_due_for_a_check() {
    in_namespace(async |_| {
        let mut table = Table::new("counted");
        let mut commands = definition();
        for number in 0..200 {
            commands.chain(Family::V4, &format!("chain-{number}"), [Rule::new(Family::V4).accept()]);
        }
        table.ensure(&commands).await.unwrap();
        let before = table.generation.read().await;
        MESSAGES.lock().remove("counted");

        let mut change = Transaction::default();
        change.commands.chain(Family::V4, "chain-7", [Rule::new(Family::V4).drop()]);
        assert!(table.update(&change).await.unwrap());
        assert!(table.is_intact().await);
        assert_eq!(MESSAGES.lock().remove("counted"), Some(1));
        assert_eq!(table.generation.read().await, before);
        assert!(!is_intact_after(&mut table, "flush chain ip counted chain-7").await);
    });
}

#[test]
fn after_any_updates_the_fingerprint_is_that_of_the_whole_table() {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
    in_namespace(async |mut table| {
        let mut random = StdRng::seed_from_u64(1);
        let mut next_address = 0;
        for step in 0..60 {
            let mut change = Transaction::default();
            let chain = format!("chain-{}", random.random_range(0..3));
            let set = format!("set-{}", random.random_range(0..3));
            let kind = SetType::new(&[Field::Source], Values::None);
            let rule = Rule::new(Family::V4).protocol(Protocol::Tcp).within(Field::Port, [(1, 2), (9, 10 + step)]);
            match random.random_range(0..6) {
                0 | 1 => change.commands.chain(Family::V4, &chain, vec![rule.accept(); random.random_range(0..3)]),
                2 => change.commands.delete_chain(Family::V4, &chain),
                3 => change.commands.add_set(Family::V4, &set, kind),
                4 => {
                    change.commands.add_set(Family::V4, &set, kind);
                    change.commands.flush_set(Family::V4, &set);
                }
                _ => {
                    change.commands.add_set(Family::V4, &set, kind);
                    let added = addresses(next_address..next_address + 150).into_iter();
                    change.added.extend(added.map(|element| Element { set: set.as_str().into(), ..element }));
                    next_address += 150;
                }
            }
            assert!(table.update(&change).await.unwrap(), "step {step}");
            let whole = fingerprint(table.name, table.families.clone()).await.unwrap();
            assert!(whole.matches(&table.written.as_ref().unwrap().fingerprint), "step {step}");
        }
    });
}

#[test]
fn a_protected_table_outlasts_a_flush_and_its_process() {
    in_namespace(async |_| {
        let mut table = Table::protected("p");
        table.ensure(&definition()).await.unwrap();
        update(&mut table, Vec::new(), addresses(1..2)).await;
        nft("flush ruleset").await;
        assert_eq!(nft("list tables").await, "table ip p-owned\n");
        assert!(nft("list ruleset").await.contains("0.0.0.1"));

        table.ensure(&definition()).await.unwrap();
        drop(table);
        // A program that another test starts has the socket open until it has been loaded.
        while nft("list tables").await != "table ip p\n" {}
    });
}

#[test]
fn a_refusal_names_its_object_and_leaves_the_table_usable() {
    in_namespace(async |mut table| {
        let mut commands = Commands::default();
        // The errors are more than the socket's buffer holds.
        commands.chain(Family::V4, "broken", vec![Rule::new(Family::V4).jump("missing"); 2000]);
        let error = table.ensure(&commands).await.unwrap_err().to_string();
        assert!(error.starts_with("cannot write a rule of the chain ip t broken to nftables: No such"), "{error}");
        assert!(nft("list ruleset").await.contains("chain target"));
        table.ensure(&new_chain()).await.unwrap();
    });
}

/// `nft` shares no code with the encoder, so what it lists is what the kernel was given.
#[test]
fn nft_lists_each_list_of_values_as_it_was_written() {
    let nets = |list: &str| Vec::from_iter(list.split(' ').map(|net| net.parse::<ipnet::IpNet>().unwrap()));
    let from = |family, list: &str| Rule::new(family).address(Field::Source, nets(list));
    let ports =
        |list: &[(u128, u128)]| Rule::new(Family::V4).protocol(Protocol::Udp).within(Field::Port, list.to_vec());
    let cases = [
        (from(Family::V4, "10.0.0.1/32"), Some("ip saddr 10.0.0.1 drop")),
        (from(Family::V4, "10.0.0.0/9 fd00::/8").negated(), Some("ip saddr != 10.0.0.0/9 drop")),
        (from(Family::V4, "10.0.0.2/32 10.0.0.1/32 10.0.0.1/32"), Some("ip saddr { 10.0.0.1, 10.0.0.2 } drop")),
        (from(Family::V4, "10.0.0.0/8 10.1.0.0/16 11.0.0.1/32"), Some("ip saddr { 10.0.0.0/8, 11.0.0.1 } drop")),
        (from(Family::V4, "10.0.0.0/24 10.0.1.0/24 9.0.0.0/9"), Some("ip saddr { 9.0.0.0/9, 10.0.0.0/23 } drop")),
        (from(Family::V4, "0.0.0.0/8 255.0.0.0/8"), Some("ip saddr { 0.0.0.0/8, 255.0.0.0/8 } drop")),
        (from(Family::V6, "fd00::/16 ff00::/8").negated(), Some("ip6 saddr != { fd00::/16, ff00::/8 } drop")),
        (from(Family::V4, "fd00::/8"), None),
        (from(Family::V4, "fd00::/8").negated(), Some("\tdrop")),
        (ports(&[(53, 53), (0, 65535)]), Some("udp dport 0-65535 drop")),
        (ports(&[(80, 90), (85, 100), (443, 443)]), Some("udp dport { 80-100, 443 } drop")),
    ];
    in_namespace(async |mut table| {
        for (rule, expected) in cases {
            let mut commands = Commands::default();
            commands.chain(rule.family, "c", [rule.drop()]);
            table.ensure(&commands).await.unwrap();
            let listed = nft("list ruleset").await;
            assert!(expected.map_or(!listed.contains("drop"), |rule| listed.contains(rule)), "{expected:?}: {listed}");
        }
    });
}
