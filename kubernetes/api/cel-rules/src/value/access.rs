//! Access to the parts of values, charged to a budget.
//!
//! Lists and maps share their parts, so a small value can stand for an exponentially large one. Every traversal is
//! therefore charged as it goes.

use std::borrow::Cow;

use schema::structural::Rules;
use serde_json::Value;

use super::{Val, equal};
use crate::budget::Budget;
use crate::failure::Failure;

type Result<T> = std::result::Result<T, Failure>;

/// How deeply an expression may nest the lists, maps and optionals that it builds. Traversals and `Drop` recurse.
const DEPTH_MAX: usize = 256;
/// The longest text form of a double.
const DOUBLE_BYTES_MAX: usize = 320;
/// How many bytes an escaped byte can become.
const ESCAPE_BYTES_MAX: usize = 4;

impl<'a> Val<'a> {
    /// [`Val::of`], charged for a string that its format makes it parse.
    pub(crate) fn read(value: &'a Value, rules: Option<&'a Rules>, budget: &Budget) -> Result<Val<'a>> {
        let read = Val::of(value, rules);
        if let (Value::String(text), Some(rules)) = (value, rules)
            && ["byte", "date", "date-time", "duration"].contains(&rules.format.as_str())
        {
            budget.allocate(text.len())?;
        }
        Ok(read)
    }

    /// The length of a string, or of another value that holds one.
    pub(crate) fn text_bytes(&self) -> usize {
        match self {
            Val::Text(text) => text.len(),
            Val::Bytes(bytes) => bytes.len(),
            Val::Url(text) => text.len(),
            Val::Version(version) => version.pre.len() + version.build.len(),
            _ => 0,
        }
    }

    /// The bytes that a clone takes.
    pub(crate) fn footprint(&self) -> usize {
        size_of::<Val<'_>>() + if let Val::Text(Cow::Owned(text)) = self { text.len() } else { 0 }
    }

    pub(crate) fn copy(&self, budget: &Budget) -> Result<Val<'a>> {
        budget.allocate(self.footprint())?;
        Ok(self.clone())
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self, Val::Array(..) | Val::List(_))
    }

    /// The `x-kubernetes-list-type` of a list that has a schema.
    pub(crate) fn list_type(&self) -> &'a str {
        if let Val::Array(_, Some(rules)) = self { &rules.list_type } else { "" }
    }

    pub(crate) fn item(&self, at: usize, budget: &Budget) -> Result<Option<Cow<'_, Val<'a>>>> {
        match self {
            Val::List(items) => Ok(items.get(at).map(Cow::Borrowed)),
            Val::Array(items, rules) => {
                let rules = rules.and_then(|rules| rules.items.as_deref());
                items.get(at).map(|item| Val::read(item, rules, budget).map(Cow::Owned)).transpose()
            }
            _ => Ok(None),
        }
    }

    /// The items of a list, one at a time. Other values have none.
    pub(crate) fn elements(&self, budget: &Budget) -> impl Iterator<Item = Result<Cow<'_, Val<'a>>>> {
        (0..).map_while(move |at| budget.visit(1).and_then(|()| self.item(at, budget)).transpose())
    }

    pub(crate) fn copy_items(&self, budget: &Budget) -> Result<Vec<Val<'a>>> {
        self.elements(budget).map(|item| item?.copy(budget)).collect()
    }

    /// The indexes and items of a list, or the keys and values of a map, one at a time.
    pub(crate) fn pairs<'v>(
        &'v self,
        budget: &'v Budget,
    ) -> Result<Box<dyn Iterator<Item = Result<(Val<'a>, Val<'a>)>> + 'v>> {
        let entries = match self {
            Val::Array(..) | Val::List(_) => {
                let items = (0..).zip(self.elements(budget));
                return Ok(Box::new(items.map(|(at, item)| Ok((Val::Int(at), item?.copy(budget)?)))));
            }
            Val::Object(fields, rules) => {
                return Ok(Box::new(fields.iter().map(|(name, value)| {
                    let value = Val::read(value, rules.and_then(|rules| rules.of(name)), budget)?;
                    Ok((Val::Text(Cow::Borrowed(name.as_str())), value))
                })));
            }
            Val::Map(entries) => entries.as_slice(),
            Val::Host(host) => host.map().ok_or_else(Failure::no_overload)?,
            _ => return Err(Failure::no_overload()),
        };
        Ok(Box::new(entries.iter().map(|(key, value)| Ok((key.copy(budget)?, value.copy(budget)?)))))
    }

    /// [`Val::get`], charged.
    pub(crate) fn lookup(&self, key: &Val<'a>, budget: &Budget) -> Result<Option<Val<'a>>> {
        let Val::Map(entries) = self else {
            budget.scan(key.text_bytes())?;
            budget.visit(self.as_constructed().map_or(0, |(_, fields)| fields.len()))?;
            let found = self.get(key);
            budget.allocate(if let Some(Val::Bytes(decoded)) = &found { decoded.len() } else { 0 })?;
            return Ok(found);
        };
        for (known, value) in entries.iter() {
            if equal(known, key, budget)? {
                return value.copy(budget).map(Some);
            }
        }
        Ok(None)
    }

    /// Calls `each` with the items of a list, the keys and values of a map, or the content of an optional.
    pub(crate) fn for_each_child(&self, budget: &Budget, each: &mut dyn FnMut(&Val<'a>) -> Result<()>) -> Result<()> {
        match self {
            Val::Optional(Some(value)) => each(value)?,
            Val::Map(_) | Val::Host(_) => {
                for (key, value) in self.entries().unwrap_or_default().iter() {
                    budget.visit(2)?;
                    each(key)?;
                    each(value)?;
                }
            }
            Val::Object(..) => {
                for pair in self.pairs(budget)? {
                    budget.visit(2)?;
                    let pair = pair?;
                    each(&pair.0)?;
                    each(&pair.1)?;
                }
            }
            _ => {
                for item in self.elements(budget) {
                    each(&*item?)?;
                }
            }
        }
        Ok(())
    }

    /// Charges for converting the whole value to text or JSON.
    pub(crate) fn charge_conversion(&self, budget: &Budget) -> Result<()> {
        let text_bytes =
            if let Val::Double(_) = self { DOUBLE_BYTES_MAX } else { ESCAPE_BYTES_MAX * self.text_bytes() };
        budget.allocate(size_of::<Val<'_>>() + text_bytes)?;
        self.for_each_child(budget, &mut |child| child.charge_conversion(budget))
    }

    /// Returns a value that was just built, unless it is nested too deeply.
    pub(crate) fn checked(self, budget: &Budget) -> Result<Val<'a>> {
        self.check_depth(DEPTH_MAX, budget).map(|()| self)
    }

    /// JSON documents are skipped, because their parser has limited their depth.
    fn check_depth(&self, levels: usize, budget: &Budget) -> Result<()> {
        match (self, levels.checked_sub(1)) {
            (Val::List(_) | Val::Map(_) | Val::Optional(_) | Val::Host(_), Some(levels)) => {
                self.for_each_child(budget, &mut |child| child.check_depth(levels, budget))
            }
            (Val::List(_) | Val::Map(_) | Val::Optional(_) | Val::Host(_), None) => {
                Err(Failure::new(format!("value is nested more than {DEPTH_MAX} levels deep")))
            }
            _ => Ok(()),
        }
    }
}
