//! Expands `$(NAME)` references in commands, arguments and environment variables.

/// More than Linux passes to a process, which is at most 6 MiB for arguments and environment together.
const MAX_PROCESS_BYTES: usize = 8 << 20;

#[derive(Debug, thiserror::Error)]
#[error("{subject} would take more than {limit} bytes")]
pub struct TooLarge {
    subject: &'static str,
    limit: usize,
}

/// The bytes that may still be produced. Each variable can double the one before it, so a small pod has no other bound.
pub struct Budget {
    subject: &'static str,
    limit: usize,
    spent: usize,
}

impl Budget {
    /// `subject` begins the error message.
    pub fn new(subject: &'static str, limit: usize) -> Self {
        Self { subject, limit, spent: 0 }
    }

    /// For what is passed to a process.
    pub fn of_process(subject: &'static str) -> Self {
        Self::new(subject, MAX_PROCESS_BYTES)
    }

    pub fn spend(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.spent = self.spent.saturating_add(bytes);
        if self.spent > self.limit { Err(TooLarge { subject: self.subject, limit: self.limit }) } else { Ok(()) }
    }
}

/// Replaces each `$(NAME)` with its `value`. A reference without a value stays as it is, and `$$` becomes `$`.
pub fn expand<'a>(
    text: &str,
    value: impl Fn(&str) -> Option<&'a str>,
    budget: &mut Budget,
) -> Result<String, TooLarge> {
    let mut expanded = String::new();
    let mut push = |part: &str| budget.spend(part.len()).map(|()| expanded.push_str(part));
    // No reference begins in the tail after the last `)`. Searching it for each `$(` would take quadratic time.
    let tail = text.len() - text.rfind(')').unwrap_or(0);
    let mut rest = text;
    while let Some(dollar) = rest.find('$') {
        push(&rest[..dollar])?;
        let after = &rest[dollar + 1..];
        let reference = after.strip_prefix('(').filter(|_| after.len() > tail).and_then(|name| name.split_once(')'));
        if let Some((name, end)) = reference {
            push(value(name).unwrap_or(&rest[dollar..rest.len() - end.len()]))?;
            rest = end;
        } else {
            push("$")?;
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    push(rest)?;
    Ok(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_references_are_expanded() {
        let expanded = |text| expand(text, |name| (name == "A").then_some("1"), &mut Budget::new("it", 9));
        let cases = [
            ("$(A)-$(A)", "1-1"),
            ("$(B)", "$(B)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$(A", "$(A"),
            ("$()$(A)$($$", "$()1$($"),
            ("$A $", "$A $"),
            ("", ""),
        ];
        for (text, wanted) in cases {
            assert_eq!(expanded(text).unwrap(), wanted, "{text}");
        }
        assert_eq!(expanded("$(B)$(B)$(A)$(A)").unwrap_err().to_string(), "it would take more than 9 bytes");
    }
}
