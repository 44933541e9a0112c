//! hostPath volumes, including those that the local-path provisioner made for an earlier release.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs::{self, File, FileType, Permissions},
    io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Component, Path, PathBuf},
};

use api_types::core::{HostPathType, HostPathVolumeSource};
use host::tree::at;

use super::{Error, Mounted, Request, directories, in_use, local_path, plugin::VolumePlugin, trash};
use crate::spec;

impl VolumePlugin for HostPathVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let path = PathBuf::from(self.path.as_str());
        if path.components().any(|part| part == Component::ParentDir) {
            return Err(Error::HostPathBackstep(path));
        }
        if request.first_use && request.persistent.is_some_and(|persistent| !persistent.mount_options.is_empty()) {
            return Err(Error::Unsupported("mountOptions on hostPath volumes".into()));
        }
        let kind = self.type_.as_ref().unwrap_or(&HostPathType::Unset);
        let provisioned =
            request.persistent.filter(|persistent| persistent.local_path && *kind == HostPathType::DirectoryOrCreate);
        let Some(persistent) = provisioned else {
            if spec::trash_root(request.pod) == Some(self.path.as_str()) {
                trash::learn(&path);
            }
            create(&path, kind)?;
            check_type(&path, kind)?;
            let may_be_missing =
                matches!(kind, HostPathType::Unset | HostPathType::DirectoryOrCreate | HostPathType::FileOrCreate);
            return Ok(Mounted { path, may_be_missing, ..Mounted::default() });
        };

        let is_new = local_path::ensure_directory(request, persistent, &path)?;
        check_type(&path, kind)?;
        let set_group = !persistent.read_only && local_path::needs_group(request, &path, is_new)?;
        in_use::register(request, &path, set_group)?;
        Ok(Mounted { path, relabel: true, ..Mounted::default() })
    }
}

fn create(path: &Path, kind: &HostPathType) -> io::Result<()> {
    match kind {
        HostPathType::DirectoryOrCreate => directories::create(path, directories::PUBLIC).map(drop),
        HostPathType::FileOrCreate => match File::create_new(path) {
            Ok(file) => file.set_permissions(Permissions::from_mode(0o644)).map_err(at(path)),
            Err(_) if path.exists() => Ok(()),
            Err(error) => Err(at(path)(error)),
        },
        _ => Ok(()),
    }
}

fn check_type(path: &Path, kind: &HostPathType) -> Result<(), Error> {
    let expected = match kind {
        HostPathType::Unset => return Ok(()),
        HostPathType::Directory | HostPathType::DirectoryOrCreate => "a directory",
        HostPathType::File | HostPathType::FileOrCreate => "a file",
        HostPathType::Socket => "a socket file",
        HostPathType::CharDevice => "a character device",
        HostPathType::BlockDevice => "a block device",
        HostPathType::Other(_) => return Err(Error::Unsupported(format!("hostPath volumes of type \"{kind}\""))),
    };
    let found = match fs::metadata(path).map(|metadata| describe(metadata.file_type())) {
        Ok(actual) if actual == expected => return Ok(()),
        Ok(actual) => format!("it is {actual}"),
        Err(error) => error.to_string(),
    };
    Err(Error::HostPathType { path: path.to_owned(), expected, found })
}

fn describe(file_type: FileType) -> &'static str {
    let types = [
        (file_type.is_dir(), "a directory"),
        (file_type.is_file(), "a file"),
        (file_type.is_socket(), "a socket file"),
        (file_type.is_char_device(), "a character device"),
        (file_type.is_block_device(), "a block device"),
    ];
    // Symbolic links have been followed, so only one type is left.
    types.into_iter().find(|(matches, _)| *matches).map_or("a named pipe", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_type_check_names_the_actual_type() {
        let null = Path::new("/dev/null");
        check_type(null, &HostPathType::CharDevice).unwrap();
        let error = check_type(null, &HostPathType::File).unwrap_err().to_string();
        assert_eq!(error, "hostPath type check failed: /dev/null is not a file: it is a character device");
    }
}
