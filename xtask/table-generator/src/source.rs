//! The API packages in a Kubernetes source tree.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result};

use crate::go::{Body, Constant, Declaration, Expr, Field, Package, Value};

/// The packages outside `k8s.io/api`, with their names in the tables.
const OTHER_PACKAGES: [(&str, &str); 8] = [
    ("k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1", "apiextensions.k8s.io/v1"),
    ("k8s.io/apimachinery/pkg/api/resource", "resource"),
    ("k8s.io/apimachinery/pkg/apis/meta/v1", "meta/v1"),
    ("k8s.io/apimachinery/pkg/runtime", "runtime"),
    ("k8s.io/apimachinery/pkg/util/intstr", "intstr"),
    ("k8s.io/apimachinery/pkg/version", "version"),
    ("k8s.io/apiserver/pkg/apis/audit/v1", "audit.k8s.io/v1"),
    ("k8s.io/kube-aggregator/pkg/apis/apiregistration/v1", "apiregistration.k8s.io/v1"),
];
/// Declares string types that the API packages use, such as `UID`.
const TYPES_PACKAGE: &str = "k8s.io/apimachinery/pkg/types";

#[derive(Default)]
pub struct Source {
    /// By import path.
    pub packages: BTreeMap<String, Package>,
    /// The name in the tables, by import path.
    pub names: BTreeMap<String, String>,
}

impl Source {
    pub fn read(tree: &Path) -> Result<Self> {
        let root = tree.join("staging/src");
        let mut source = Self::default();
        for group in directories(&root.join("k8s.io/api"))? {
            for version in directories(&root.join("k8s.io/api").join(&group))? {
                let path = format!("k8s.io/api/{group}/{version}");
                let package = Package::read(&root, &path)?;
                let Some(group) = package.constants.get("GroupName") else { continue };
                let group = Some(source.value_of(group)?).filter(|group| !group.is_empty()).unwrap_or("core");
                let name = format!("{group}/{version}");
                source.names.insert(path.clone(), name);
                source.packages.insert(path, package);
            }
        }
        for (path, name) in OTHER_PACKAGES {
            source.names.insert(path.to_owned(), name.to_owned());
            source.packages.insert(path.to_owned(), Package::read(&root, path)?);
        }
        source.packages.insert(TYPES_PACKAGE.to_owned(), Package::read(&root, TYPES_PACKAGE)?);
        Ok(source)
    }

    /// All declared types, each with its name in the tables, such as `apps/v1.Deployment`.
    pub fn declarations(&self) -> impl Iterator<Item = (String, &Declaration)> {
        self.names.iter().flat_map(|(path, package)| {
            self.packages[path].types.iter().map(move |(name, declaration)| (format!("{package}.{name}"), declaration))
        })
    }

    pub fn declaration(&self, type_: &Expr) -> Option<&Declaration> {
        let Expr::Named(path, name) = type_ else { return None };
        self.packages.get(path)?.types.get(name)
    }

    /// The fields of a struct, or of a type that is defined as another struct.
    pub fn fields<'a>(&'a self, declaration: &'a Declaration) -> Option<&'a [Field]> {
        match &declaration.body {
            Body::Struct(fields) => Some(fields),
            Body::Defined(target) | Body::Alias(target) => self.fields(self.declaration(target)?),
        }
    }

    /// The text of a string constant.
    pub fn value_of<'a>(&'a self, constant: &'a Constant) -> Result<&'a str> {
        match &constant.value {
            Value::Text(text) => Ok(text),
            Value::Reference(other) => {
                let found =
                    other.innermost_name().and_then(|(path, name)| self.packages.get(path)?.constants.get(name));
                self.value_of(found.with_context(|| format!("the constant {other} is unknown"))?)
            }
        }
    }

    /// The type that an alias stands for.
    pub fn unalias<'a>(&'a self, type_: &'a Expr) -> &'a Expr {
        match self.declaration(type_) {
            Some(Declaration { body: Body::Alias(target), .. }) => self.unalias(target),
            _ => type_,
        }
    }
}

fn directories(parent: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(parent).with_context(|| format!("{}: not a Kubernetes source tree", parent.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(names)
}
