//! Runtime limits.
//!
//! An evaluation is charged twice. *Cost* follows upstream's rules, and so decides which ordinary expressions are
//! accepted. It ignores much of what takes time and memory, such as the depth of compared values, or the result of
//! `replace`. *Work* counts those, with limits that ordinary expressions do not reach.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use schema::pattern::Pattern;

use crate::failure::Failure;

/// The cost limit of one expression (upstream's `PerCallLimit`).
const CALL_COST_MAX: u64 = 1_000_000;
/// The work limit of one expression. A unit is one visited value, so this is under a second, and at most 128 MiB.
const CALL_WORK_MAX: u64 = 16 << 20;
const ALLOCATED_BYTES_PER_WORK: usize = 8;
const SCANNED_BYTES_PER_WORK: usize = 64;
/// The work that a budget allows for each unit of its cost.
const WORK_PER_COST: u64 = 10;
/// The work for each byte of a pattern that does not compile.
const INVALID_PATTERN_WORK: usize = 500;
const PATTERNS_MAX: usize = 1024;
/// Half of a thread's stack. It is measured, because the size of a frame depends on the construct and on the build.
const STACK_BYTES_MAX: usize = 1 << 20;

fn stack_position() -> usize {
    let local = 0u8;
    std::ptr::from_ref(std::hint::black_box(&local)).addr()
}

/// What is left for all expressions, and for the current one.
#[derive(Debug)]
struct Meter {
    total: Cell<u64>,
    call: Cell<u64>,
}

impl Meter {
    fn new(total: u64, call: u64) -> Meter {
        Meter { total: Cell::new(total), call: Cell::new(call) }
    }

    fn take(&self, amount: u64) {
        self.total.set(self.total.get().saturating_sub(amount));
        self.call.set(self.call.get().saturating_sub(amount));
    }

    fn is_empty(&self) -> bool {
        self.total.get() == 0 || self.call.get() == 0
    }
}

/// The remaining runtime cost budget of a group of expressions.
#[derive(Debug)]
pub struct Budget {
    cost: Meter,
    work: Meter,
    /// Where the outermost running evaluation began on the stack.
    stack_start: Cell<Option<usize>>,
    /// The patterns whose compilation has been charged.
    patterns: RefCell<BTreeMap<String, Arc<Pattern>>>,
}

impl Default for Budget {
    /// The budget for all rules of one object (upstream's `RuntimeCELCostBudget`).
    fn default() -> Self {
        Budget::new(10_000_000)
    }
}

impl Budget {
    pub fn new(steps: u64) -> Budget {
        Budget {
            cost: Meter::new(steps, CALL_COST_MAX),
            work: Meter::new(steps.saturating_mul(WORK_PER_COST).max(CALL_WORK_MAX), CALL_WORK_MAX),
            stack_start: Cell::new(None),
            patterns: RefCell::default(),
        }
    }

    pub(crate) fn unlimited() -> Budget {
        Budget { cost: Meter::new(u64::MAX, u64::MAX), work: Meter::new(u64::MAX, u64::MAX), ..Budget::default() }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.cost.total.get() == 0 || self.work.total.get() == 0
    }

    /// Runs one expression. A nested one, such as a policy variable, has its own cost limit but shares the work limit.
    pub(crate) fn call<T>(&self, evaluate: impl FnOnce() -> T) -> T {
        let stack_start = self.stack_start.get();
        if stack_start.is_none() {
            self.stack_start.set(Some(stack_position()));
            self.work.call.set(CALL_WORK_MAX);
            if schema::interrupt::is_requested() {
                self.work.total.set(0);
            }
        }
        let outer = self.cost.call.replace(CALL_COST_MAX);
        let result = evaluate();
        self.cost.call.set(outer);
        self.stack_start.set(stack_start);
        result
    }

    /// Fails if a limit is reached. Every recursion calls this at each level, directly or by charging.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.cost.is_empty() || self.work.is_empty() {
            return Err(Failure::TooCostly);
        }
        match self.stack_start.get() {
            Some(start) if start.abs_diff(stack_position()) > STACK_BYTES_MAX => {
                Err(Failure::new("evaluation is nested too deeply"))
            }
            _ => Ok(()),
        }
    }

    /// Charges upstream's cost.
    pub(crate) fn spend(&self, cost: u64) -> Result<(), Failure> {
        self.cost.take(cost);
        self.check()
    }

    /// Charges the work of visiting this many values.
    pub(crate) fn visit(&self, values: usize) -> Result<(), Failure> {
        // Work that is refused is never done, so it must not use up the budget of other expressions.
        self.work.take(self.work.call.get().min(values as u64));
        self.check()
    }

    /// Charges the work of comparing or counting this many bytes.
    pub(crate) fn scan(&self, bytes: usize) -> Result<(), Failure> {
        self.visit(bytes / SCANNED_BYTES_PER_WORK)
    }

    /// Charges the work of allocating or parsing this many bytes.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<(), Failure> {
        self.visit(bytes / ALLOCATED_BYTES_PER_WORK)
    }

    /// Returns a compiled pattern. Its first use is charged even if it is cached, so that results are repeatable.
    pub(crate) fn pattern(&self, source: &str) -> Result<Arc<Pattern>, Failure> {
        let mut patterns = self.patterns.borrow_mut();
        if let Some(pattern) = patterns.get(source) {
            return Ok(pattern.clone());
        }
        let pattern = Pattern::get(source);
        self.visit(pattern.as_ref().map_or(INVALID_PATTERN_WORK * source.len(), |pattern| pattern.compile_steps()))?;
        let pattern = pattern.map_err(|error| Failure::new(error.to_string()))?;
        if patterns.len() >= PATTERNS_MAX {
            patterns.clear();
        }
        patterns.insert(source.to_owned(), pattern.clone());
        Ok(pattern)
    }
}
