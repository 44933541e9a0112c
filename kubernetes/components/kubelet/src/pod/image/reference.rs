//! Validation of image references.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("couldn't parse image name \"{0}\": invalid reference format")]
    Format(String),
    #[error("couldn't parse image name \"{0}\": invalid reference format: repository name must be lowercase")]
    Uppercase(String),
}

/// Validates a reference, and appends `:latest` if it has neither a tag nor a digest.
pub fn with_default_tag(image: &str) -> Result<String, Error> {
    let (rest, digest) = image.split_once('@').map_or((image, None), |(rest, digest)| (rest, Some(digest)));
    let (name, tag) = match rest.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (rest, None),
    };
    let path = name.split_once('/').filter(|(first, _)| is_registry(first)).map_or(name, |(_, path)| path);
    if path.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(Error::Uppercase(image.into()));
    }
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let is_alphanumeric = |character: char| character.is_ascii_alphanumeric();
    let is_component =
        |text: &str| is_word(text) && text.starts_with(is_alphanumeric) && text.ends_with(is_alphanumeric);
    let valid = path.split('/').all(is_component)
        && tag.is_none_or(|tag| (1..=128).contains(&tag.len()) && is_word(tag))
        && digest.is_none_or(|digest| digest.split_once(':').is_some_and(|(_, hex)| hex.len() >= 32));
    if !valid {
        return Err(Error::Format(image.into()));
    }
    Ok(if tag.is_none() && digest.is_none() { format!("{image}:latest") } else { image.to_owned() })
}

/// Whether the first component of a name is a registry's host, and not part of a path on Docker Hub.
pub fn is_registry(first: &str) -> bool {
    first.contains(['.', ':']) || first == "localhost" || first != first.to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_validated_and_get_the_default_tag() {
        assert_eq!(with_default_tag("nginx").unwrap(), "nginx:latest");
        assert_eq!(with_default_tag("localhost:5000/a/b_c").unwrap(), "localhost:5000/a/b_c:latest");
        assert_eq!(with_default_tag("busybox:1.36").unwrap(), "busybox:1.36");
        let error = |image| with_default_tag(image).unwrap_err().to_string();
        assert!(error("Nginx").ends_with("repository name must be lowercase"));
        assert_eq!(error("a b"), "couldn't parse image name \"a b\": invalid reference format");
        assert!(["", "a:", "a@sha256:1"].iter().all(|image| with_default_tag(image).is_err()));
    }
}
