//! Reads the type and constant declarations of a Go package. It relies on gofmt's layout instead of parsing Go.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result};

/// A type expression, with names resolved to their packages.
#[derive(Clone, Debug, PartialEq)]
pub enum Expr {
    Basic(String),
    /// An import path and a name.
    Named(String, String),
    Pointer(Box<Expr>),
    Slice(Box<Expr>),
    Map(Box<Expr>, Box<Expr>),
}

/// The `+key=value` lines of a comment.
#[derive(Clone, Default)]
pub struct Markers(Vec<String>);

pub struct Declaration {
    pub markers: Markers,
    pub body: Body,
}

pub enum Body {
    Struct(Vec<Field>),
    /// `type A B`
    Defined(Expr),
    /// `type A = B`
    Alias(Expr),
}

pub struct Field {
    /// The type's name, for an embedded field.
    pub name: String,
    pub type_: Expr,
    pub markers: Markers,
    tags: String,
}

pub struct Constant {
    pub type_: Option<String>,
    pub value: Value,
}

pub enum Value {
    Text(String),
    /// Another constant.
    Reference(Expr),
}

#[derive(Default)]
pub struct Package {
    pub types: BTreeMap<String, Declaration>,
    pub constants: BTreeMap<String, Constant>,
    /// The types that have an `OpenAPIModelName` method.
    pub models: Vec<String>,
}

impl Markers {
    /// The values of a marker; a marker without `=` has an empty one.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter_map(move |line| match line.split_once('=') {
            Some((own, value)) => (own == key).then_some(value),
            None => (line == key).then_some(""),
        })
    }

    pub fn get<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.all(key).next()
    }

    pub fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// All markers, without their `+`.
    pub fn lines(&self) -> &[String] {
        &self.0
    }
}

impl Field {
    /// The value of a struct tag.
    pub fn tag(&self, key: &str) -> Option<&str> {
        let (_, rest) = self.tags.split_once(&format!("{key}:\""))?;
        rest.split('"').next()
    }

    /// Empty for an inlined field, and `None` for one that is not in JSON.
    pub fn json_name(&self) -> Option<&str> {
        self.tag("json")?.split(',').next().filter(|name| *name != "-")
    }

    pub fn has_json_option(&self, option: &str) -> bool {
        self.tag("json").is_some_and(|tag| tag.split(',').skip(1).any(|own| own == option))
    }
}

impl Package {
    /// `path` is the package's import path, and `root` the directory that it is relative to.
    pub fn read(root: &Path, path: &str) -> Result<Self> {
        let mut package = Self::default();
        let directory = root.join(path);
        for entry in fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
            let file = entry?.path();
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            if name.ends_with(".go") && !name.ends_with("_test.go") && !name.ends_with(".pb.go") {
                package.add_file(path, &fs::read_to_string(&file).with_context(|| file.display().to_string())?);
            }
        }
        Ok(package)
    }

    fn add_file(&mut self, path: &str, source: &str) {
        let mut file = File { path, imports: BTreeMap::new() };
        let mut lines = source.lines();
        let mut markers = Markers::default();
        while let Some(line) = lines.next() {
            // Markers may stand in a block of their own above the doc comment.
            if take_marker(line, &mut markers) || line.is_empty() {
                continue;
            }
            let markers = std::mem::take(&mut markers);
            let mut block = |end: &str| lines.by_ref().take_while(|line| *line != end).collect::<Vec<&str>>();
            match code(line).split_whitespace().collect::<Vec<&str>>()[..] {
                ["import", "("] => block(")").into_iter().for_each(|line| file.add_import(line)),
                ["import", ..] => file.add_import(&line["import".len()..]),
                ["const", "("] => block(")").into_iter().for_each(|line| self.add_constant(&file, line)),
                ["const", ..] => self.add_constant(&file, &line["const".len()..]),
                ["type", name, ref definition @ ..] => {
                    let body = match definition {
                        ["struct", "{"] => Body::Struct(file.fields(&block("}"))),
                        ["struct{}"] => Body::Struct(Vec::new()),
                        ["=", target] => Body::Alias(file.expr(target)),
                        [target] => Body::Defined(file.expr(target)),
                        _ => continue,
                    };
                    self.types.insert(name.to_owned(), Declaration { markers, body });
                }
                ["func", .., receiver, "OpenAPIModelName()", "string", "{"] => {
                    self.models.push(receiver.trim_matches(['(', ')']).to_owned());
                }
                _ => {}
            }
        }
    }

    fn add_constant(&mut self, file: &File<'_>, line: &str) {
        let Some((left, value)) = line.split_once(" = ").filter(|_| !line.trim_start().starts_with("//")) else {
            return;
        };
        let mut words = left.split_whitespace();
        let (Some(name), mut type_, mut value) = (words.next(), words.next(), code(value).trim()) else { return };
        // `Name = Type(value)`
        if let Some((conversion, inner)) = value.strip_suffix(')').and_then(|call| call.split_once('(')) {
            (type_, value) = (Some(conversion), inner);
        }
        let value = match value.strip_prefix('"') {
            Some(text) => Value::Text(text.split('"').next().unwrap_or_default().to_owned()),
            None if value.contains('.') => Value::Reference(file.expr(value)),
            None => Value::Reference(Expr::Named(file.path.to_owned(), value.to_owned())),
        };
        self.constants.insert(name.to_owned(), Constant { type_: type_.map(str::to_owned), value });
    }
}

struct File<'a> {
    path: &'a str,
    imports: BTreeMap<String, String>,
}

impl File<'_> {
    fn add_import(&mut self, line: &str) {
        let [alias, path, ..] = line.split('"').collect::<Vec<&str>>()[..] else { return };
        let alias = Some(alias.trim()).filter(|alias| !alias.is_empty()).or(path.rsplit('/').next());
        self.imports.insert(alias.unwrap_or(path).to_owned(), path.to_owned());
    }

    fn fields(&self, lines: &[&str]) -> Vec<Field> {
        let mut fields = Vec::new();
        let mut markers = Markers::default();
        for line in lines {
            if take_marker(line, &mut markers) {
                continue;
            }
            let (declaration, tags) = line.split_once('`').unwrap_or((code(line), ""));
            let markers = std::mem::take(&mut markers);
            let (name, type_) = match declaration.split_whitespace().collect::<Vec<&str>>()[..] {
                [embedded] => (embedded.rsplit(['.', '*']).next().unwrap_or(embedded), embedded),
                [name, type_] => (name, type_),
                _ => continue,
            };
            fields.push(Field { name: name.to_owned(), type_: self.expr(type_), markers, tags: tags.to_owned() });
        }
        fields
    }

    fn expr(&self, text: &str) -> Expr {
        if let Some(target) = text.strip_prefix('*') {
            Expr::Pointer(self.expr(target).into())
        } else if let Some(item) = text.strip_prefix("[]") {
            Expr::Slice(self.expr(item).into())
        } else if let Some((key, value)) = text.strip_prefix("map[").and_then(|rest| rest.split_once(']')) {
            Expr::Map(self.expr(key).into(), self.expr(value).into())
        } else if let Some((alias, name)) = text.split_once('.') {
            Expr::Named(self.imports.get(alias).map_or(alias, String::as_str).to_owned(), name.to_owned())
        } else if text.starts_with(char::is_uppercase) {
            Expr::Named(self.path.to_owned(), text.to_owned())
        } else {
            Expr::Basic(text.to_owned())
        }
    }
}

/// Whether the line is a comment. If it is a marker, it is added to `markers`.
fn take_marker(line: &str, markers: &mut Markers) -> bool {
    let Some(comment) = line.trim_start().strip_prefix("//") else { return false };
    markers.0.extend(comment.trim().strip_prefix('+').map(str::to_owned));
    true
}

/// The line without its trailing comment.
fn code(line: &str) -> &str {
    line.split_once(" //").map_or(line, |(code, _)| code)
}

impl Expr {
    /// The import path and name of the type behind any pointers, slices and maps.
    pub fn innermost_name(&self) -> Option<(&String, &String)> {
        match self {
            Self::Basic(_) => None,
            Self::Named(path, name) => Some((path, name)),
            Self::Pointer(inner) | Self::Slice(inner) | Self::Map(_, inner) => inner.innermost_name(),
        }
    }
}

impl std::fmt::Display for Expr {
    /// As Go's reflection prints the type.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Basic(name) => f.write_str(name),
            Self::Named(path, name) => write!(f, "{}.{name}", path.rsplit('/').next().unwrap_or(path)),
            Self::Pointer(target) => write!(f, "*{target}"),
            Self::Slice(item) => write!(f, "[]{item}"),
            Self::Map(key, value) => write!(f, "map[{key}]{value}"),
        }
    }
}
