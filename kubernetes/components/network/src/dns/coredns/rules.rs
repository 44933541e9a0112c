//! The rewrites and templates, which apply to a query before anything else.

use std::collections::HashMap;

use hickory_proto::{
    op::{Query, ResponseCode},
    rr::Name,
};

use super::{
    rewrite::{self, Rewrite},
    template::{Template, Templated},
};

/// The rules of each server block, by its zone. Those of the `*.override` keys have the root.
#[derive(Debug, Default)]
pub struct Rules(HashMap<Name, Block>);

#[derive(Debug, Default)]
pub struct Block {
    pub rewrites: Vec<Rewrite>,
    pub templates: Vec<Template>,
}

impl Block {
    fn is_empty(&self) -> bool {
        self.rewrites.is_empty() && self.templates.is_empty()
    }
}

impl Rules {
    pub(super) fn block(&mut self, zone: &Name) -> &mut Block {
        self.0.entry(zone.clone()).or_default()
    }

    /// Whether any rule may apply to a name in this domain.
    pub(crate) fn affect(&self, domain: &Name) -> bool {
        self.find(domain).is_some()
    }

    /// As in CoreDNS, a query sees only the block with the longest zone that has its name.
    fn find(&self, name: &Name) -> Option<&Block> {
        if self.0.is_empty() {
            return None;
        }
        let longest = (0..=name.iter().count()).rev().find_map(|labels| self.0.get(&name.trim_to(labels)));
        longest.filter(|block| !block.is_empty())
    }

    /// Returns the name to resolve in place of the query's, and a template's answer for that name.
    pub fn apply(&self, query: &Query) -> (Name, Option<Templated>) {
        let mut name = query.name().clone();
        let Some(block) = self.find(&name) else { return (name, None) };
        let mut text = name.to_lowercase().to_ascii();
        if let Some(rewritten) = rewrite::apply(&block.rewrites, &text) {
            let Ok(valid) = Name::from_ascii(&rewritten) else { return (name, Some(Err(ResponseCode::ServFail))) };
            name = valid;
            name.set_fqdn(true);
            text = rewritten;
        }
        let templated = block.templates.iter().find_map(|template| template.answer(&name, &text, query.query_type()));
        (name, templated)
    }
}
