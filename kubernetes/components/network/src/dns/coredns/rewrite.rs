//! CoreDNS's `rewrite name`: a query is answered as if it were about another name.

use regex::{Regex, escape};

use super::syntax::{self, Directive};

#[derive(Clone, Debug)]
pub struct Rewrite {
    pattern: Regex,
    /// In the syntax of [`Regex::replace_all`].
    replacement: String,
    /// Whether the later rules apply to the new name.
    continues: bool,
}

impl Rewrite {
    pub fn parse(directive: &Directive) -> Result<Self, String> {
        let mut words = directive.words();
        words.extend(directive.block.iter().flat_map(Directive::words));
        let (continues, rule) = match &words[1..] {
            [action @ ("continue" | "stop"), rule @ ..] => (*action == "continue", rule),
            rule => (false, rule),
        };
        let (kind, from, to) = match *rule {
            ["name", from, to] => ("exact", from, to),
            // The answer always gets the name that was asked for, which is the purpose of these options.
            ["name", kind, from, to]
            | ["name", kind, from, to, "answer", "auto"]
            | ["name", kind, from, to, "answer", "name", _, _] => (kind, from, to),
            _ => return Err("expected rewrite name [KIND] FROM TO, and at most answer auto or answer name".into()),
        };
        let literal = escape(&absolute(from));
        let to = absolute(to).replace('$', "$$");
        let (pattern, replacement) = match kind {
            "exact" => (format!("^{literal}$"), to),
            "prefix" => (format!("^{literal}"), to),
            "suffix" => (format!("{literal}$"), to),
            "substring" => (literal, to),
            "regex" => {
                // The replacement is the whole new name, wherever the expression matches. The added group is `{0}`.
                let groups = 0..syntax::regex(from)?.captures_len();
                let refer =
                    |to: String, group: usize| to.replace(&format!("{{{group}}}"), &format!("${{{}}}", group + 1));
                (format!("^.*?({from}).*$"), groups.rev().fold(to, refer))
            }
            _ => return Err("the kind of a name rule is exact, prefix, suffix, substring or regex".into()),
        };
        Ok(Self { pattern: syntax::regex(&pattern)?, replacement, continues })
    }
}

fn absolute(name: &str) -> String {
    format!("{}.", name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase())
}

/// Returns the new name if a rule matches. Both names are absolute and in lower case.
pub fn apply(rules: &[Rewrite], name: &str) -> Option<String> {
    let mut rewritten: Option<String> = None;
    for rule in rules {
        let current = rewritten.as_deref().unwrap_or(name);
        if rule.pattern.is_match(current) {
            rewritten = Some(rule.pattern.replace_all(current, &rule.replacement).into_owned());
            if !rule.continues {
                break;
            }
        }
    }
    rewritten
}
