//! An nftables table of ours that knows whether another program has changed it.

use tracing::{debug, warn};

use super::{
    Family,
    batch::Batch,
    element::{Element, Transaction},
    generation::Generation,
    nft,
    ruleset::{Fingerprint, fingerprint},
};
use crate::{Error, error::Failure};

pub struct Table {
    name: &'static str,
    generation: Generation,
    /// `None` if the kernel's table may differ from what was written.
    written: Option<Written>,
    /// The argument of `ensure`, if that made the last write.
    definition: Option<String>,
}

struct Written {
    /// The last generation of the ruleset in which the table had this fingerprint.
    generation: Option<u32>,
    fingerprint: Fingerprint,
}

impl Table {
    pub fn new(name: &'static str) -> Self {
        Self { name, generation: Generation::default(), written: None, definition: None }
    }

    /// Applies a transaction that leaves rules in the table, and does not depend on what the table has.
    pub async fn rewrite(&mut self, transaction: &Transaction) -> Result<(), Error> {
        self.write_with_nft(transaction, Fingerprint::default()).await
    }

    /// Like [`Self::rewrite`], for commands that [`nft::apply_by_chain`] takes.
    pub async fn rewrite_chains(&mut self, families: &[Family], commands: &str) -> Result<(), Error> {
        self.write(nft::apply_by_chain(families, commands), true).await
    }

    /// Applies a transaction that builds on earlier ones. Returns false if the table must be rewritten instead.
    pub async fn update(&mut self, transaction: &Transaction) -> Result<bool, Error> {
        if transaction.is_empty() {
            return Ok(self.written.is_some());
        }
        // Elements are added to the fingerprint without reading it again, so a foreign change is still noticed later.
        if !transaction.needs_nft()
            && let Some(mut written) = self.written.take()
        {
            let mut batch = Batch::new(self.name);
            transaction.removed.iter().for_each(|element| batch.delete(element));
            transaction.added.iter().for_each(|element| batch.add(element));
            let committed = self.generation.commit(batch).await;
            if committed.is_ok() {
                written.fingerprint.apply(transaction);
            }
            self.written = Some(written);
            let Err(error) = committed else { return Ok(true) };
            debug!(table = self.name, %error, "the kernel refused a batch of elements, trying nft");
        }
        let is_intact = self.is_intact().await;
        let Some(written) = self.written.take().filter(|_| is_intact) else { return Ok(false) };
        self.write_with_nft(transaction, written.fingerprint).await.map(|()| true)
    }

    /// Replaces the elements of these sets in one transaction.
    pub async fn refill(
        &mut self,
        sets: &[(Family, &str)],
        elements: impl Iterator<Item = Element> + Send,
    ) -> Result<(), Error> {
        let mut written = self.written.take();
        let mut batch = Batch::new(self.name);
        let mut unknown = Fingerprint::default();
        let expected = written.as_mut().map_or(&mut unknown, |written| &mut written.fingerprint);
        for (family, set) in sets {
            batch.flush(*family, set);
            expected.flush(*family, set);
        }
        for element in elements {
            batch.add(&element);
            expected.add(&element);
            tokio::task::consume_budget().await;
        }
        // This batch may change nothing, so it is not counted as one of ours.
        let commit = move || batch.commit(&super::netlink::open(libc::NETLINK_NETFILTER)?);
        let committed = tokio::task::spawn_blocking(commit).await.unwrap_or_else(|error| Err(error.into()));
        committed.map_err(Failure::Netlink)?;
        self.written = written;
        Ok(())
    }

    /// Replaces the table by this definition, unless the kernel has it. An empty definition deletes the table.
    pub async fn ensure(&mut self, definition: &str) -> Result<(), Error> {
        if self.definition.as_deref() != Some(definition) || !self.is_intact().await {
            self.write(nft::apply(&(nft::delete_table(self.name) + definition)), !definition.is_empty()).await?;
            self.definition = Some(definition.to_owned());
        }
        Ok(())
    }

    async fn write_with_nft(&mut self, transaction: &Transaction, mut expected: Fingerprint) -> Result<(), Error> {
        self.write(nft::apply(&transaction.text(self.name)), true).await?;
        if let Some(written) = &mut self.written {
            expected.apply(transaction);
            written.fingerprint.take_large_sets(expected);
        }
        Ok(())
    }

    async fn write(&mut self, apply: impl Future<Output = Result<(), Error>>, has_rules: bool) -> Result<(), Error> {
        (self.written, self.definition) = (None, None);
        apply.await?;
        let generation = self.generation.read().await;
        let fingerprint = fingerprint(self.name).await?;
        // A flush may have come between the write and the read.
        self.written = (fingerprint.has_rules() == has_rules).then_some(Written { generation, fingerprint });
        Ok(())
    }

    /// Whether the table is as it was last written. Costs one netlink request while only our elements change.
    pub async fn is_intact(&mut self) -> bool {
        let Some(written) = &mut self.written else { return false };
        let generation = self.generation.read().await;
        if generation.is_some() && generation == written.generation {
            return true;
        }
        match fingerprint(self.name).await {
            Ok(fingerprint) if fingerprint.matches(&written.fingerprint) => written.generation = generation,
            Ok(_) => {
                warn!(table = self.name, "another program changed the nftables table, restoring it");
                self.written = None;
            }
            Err(error) => debug!(table = self.name, %error, "cannot check the nftables table, trying again"),
        }
        self.written.is_some()
    }
}

#[cfg(all(test, feature = "system-tests"))]
mod tests {
    use std::{net::IpAddr, ops::Range};

    use super::*;
    use crate::kernel::{
        Protocol,
        element::{Key, Value},
        exec,
    };

    const DEFINITION: &str = "table ip t {
        set addresses { type ipv4_addr; }
        map verdicts { type ipv4_addr . inet_proto . inet_service : verdict; }
        map endpoints { typeof ip daddr . tcp dport . numgen random mod 2 : ip daddr . tcp dport; }
        set sources { type ipv4_addr . inet_proto . inet_service . ipv4_addr . ipv4_addr; }
        chain target { accept; }
    }\n";

    /// Runs the test on a thread with a network namespace of its own, which the threads that it starts inherit.
    fn in_namespace(test: impl AsyncFnOnce(Table) + Send + 'static) {
        let run = || {
            // SAFETY: only this thread gets a new network namespace.
            assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "this test needs root");
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let mut table = Table::new("t");
                table.rewrite(&Transaction { commands: DEFINITION.into(), ..Transaction::default() }).await.unwrap();
                test(table).await;
            });
        };
        std::thread::spawn(run).join().unwrap();
    }

    fn addresses(numbers: Range<u32>) -> Vec<Element> {
        let key = |number: u32| Key::Address(number.to_be_bytes().into());
        numbers.map(|number| Element { set: "addresses".into(), key: key(number), value: Value::None }).collect()
    }

    async fn update(table: &mut Table, removed: Vec<Element>, added: Vec<Element>) {
        let before = table.generation.read().await;
        assert!(table.update(&Transaction { commands: String::new(), removed, added }).await.unwrap());
        assert_eq!(table.generation.read().await, before, "the elements were written without nft");
    }

    async fn is_intact_after(table: &mut Table, commands: &str) -> bool {
        nft::apply(commands).await.unwrap();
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
            let again = Transaction { commands: String::new(), removed: elements.clone(), added: elements.clone() };
            assert!(is_intact_after(&mut table, &again.text("t")).await);

            update(&mut table, elements, Vec::new()).await;
            assert!(!exec::run("nft", &["list", "ruleset"], "").await.unwrap().contains("elements"));
            assert!(is_intact_after(&mut table, "add table inet other").await);
        });
    }

    #[test]
    fn our_writes_do_not_hide_those_of_another_program() {
        in_namespace(async |mut table| {
            update(&mut table, Vec::new(), addresses(1..3)).await;
            nft::apply("add element ip t addresses { 9.9.9.9 }").await.unwrap();
            update(&mut table, addresses(1..2), addresses(3..4)).await;
            let with_rule = Transaction { commands: "add chain ip t new\n".into(), ..Transaction::default() };
            assert!(!table.update(&with_rule).await.unwrap());
            assert!(!table.is_intact().await);
        });
    }

    #[test]
    fn a_large_set_is_followed_while_it_shrinks_and_its_flush_is_noticed() {
        in_namespace(async |mut table| {
            // The batch is larger than a socket's default buffer.
            table.refill(&[(Family::V4, "addresses")], addresses(0..20_000).into_iter()).await.unwrap();
            let with_rule =
                Transaction { commands: "add chain ip t new\n".into(), removed: addresses(0..5), added: Vec::new() };
            assert!(table.update(&with_rule).await.unwrap());
            update(&mut table, addresses(5..19_990), Vec::new()).await;
            assert!(is_intact_after(&mut table, "add table inet other").await);
            update(&mut table, Vec::new(), addresses(0..1000)).await;
            assert!(!is_intact_after(&mut table, "flush set ip t addresses").await);
        });
    }
}
