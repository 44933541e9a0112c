//! The syntax of one flag, which Go's packages `flag` and `pflag` share. They differ in the dashes that begin it.

/// A flag on the command line: `name`, or `name=value`.
pub struct Argument<'a> {
    pub name: &'a str,
    attached: Option<&'a str>,
}

impl<'a> Argument<'a> {
    /// As `pflag` reads it: a name follows two dashes. `None` if the word is no such flag.
    pub(crate) fn with_two_dashes(word: &'a str) -> Option<Self> {
        word.strip_prefix("--").filter(|text| !text.is_empty()).map(Self::split)
    }

    /// As `flag` reads it: one dash and two mean the same. `None` if the word is no flag.
    pub fn with_any_dashes(word: &'a str) -> Option<Self> {
        let text = word.strip_prefix('-').filter(|text| !text.is_empty())?;
        Some(Self::split(text.strip_prefix('-').unwrap_or(text)))
    }

    fn split(text: &'a str) -> Self {
        match text.split_once('=') {
            Some((name, value)) => Self { name, attached: Some(value) },
            None => Self { name: text, attached: None },
        }
    }

    /// The value after `=`. Without one, a switch is `true`, and any other flag takes the next of the `following` words.
    pub fn value(&self, is_switch: bool, following: &mut impl Iterator<Item = String>) -> Option<String> {
        match self.attached {
            Some(value) => Some(value.to_owned()),
            None if is_switch => Some("true".to_owned()),
            None => following.next(),
        }
    }
}
