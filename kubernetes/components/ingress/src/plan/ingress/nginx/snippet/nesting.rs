//! What a block inherits from the blocks around it.

use super::Block;
use crate::config::{Filter, Script};

/// A block and those around it, the outermost first.
pub struct Nesting<'a>(Vec<&'a Block>);

impl<'a> Nesting<'a> {
    pub fn new(blocks: impl IntoIterator<Item = &'a Block>) -> Self {
        Self(blocks.into_iter().collect())
    }

    pub fn with(&self, inner: &'a Block) -> Self {
        Self::new(self.0.iter().copied().chain([inner]))
    }

    pub fn hiding(&self) -> Vec<Filter> {
        self.innermost(|block| &block.hiding)
    }

    pub fn setting(&self) -> Vec<Filter> {
        self.0.iter().flat_map(|block| &block.setting).cloned().collect()
    }

    pub fn adding(&self) -> Vec<Filter> {
        self.innermost(|block| &block.adding)
    }

    pub fn has_access_log(&self) -> Option<bool> {
        self.0.iter().rev().find_map(|block| block.has_access_log)
    }

    /// Returns the script of the innermost block, which inherits only its `default_type`.
    pub fn script(&self) -> Option<Script> {
        let steps = self.0.last().map(|block| block.script.steps.clone()).filter(|steps| !steps.is_empty())?;
        Some(Script { steps, content_type: self.0.iter().rev().find_map(|block| block.script.content_type.clone()) })
    }

    /// A block inherits directives of most kinds only if it has none of that kind.
    fn innermost(&self, of_kind: impl Fn(&'a Block) -> &'a Vec<Filter>) -> Vec<Filter> {
        self.0.iter().copied().map(of_kind).rfind(|filters| !filters.is_empty()).cloned().unwrap_or_default()
    }
}
