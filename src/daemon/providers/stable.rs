//! Renders a run's templates without the dynamic secrets that Vault generates per request. Two runs with the same
//! stable rendering have the same inputs.

use std::collections::BTreeMap;

use quorate_terraform::template::{FetchError, Lookup, RenderError, Templated, is_template, render};
use serde_json::Value;

/// Renders templates from `responses`, in which a [`placeholder`] replaces each dynamic secret. A template that fails
/// on a placeholder, for example because it decodes the value, is left unrendered.
pub(super) async fn render_with_placeholders<T: Templated>(
    texts: &T,
    env: &BTreeMap<String, String>,
    responses: &BTreeMap<Lookup, Value>,
) -> Result<T, RenderError> {
    let mut texts = texts.clone();
    let mut templates = Vec::new();
    texts.visit_strings(&mut |location, text| {
        templates.extend(is_template(text).then(|| (location.clone(), text.clone())));
        Ok(())
    })?;
    let mut rendered_by_template = BTreeMap::new();
    for template in templates {
        let cached_lookup =
            |lookup| std::future::ready(responses.get(&lookup).cloned().ok_or(FetchError::from(String::new())));
        if let Ok(rendered) = render(&template, env, true, cached_lookup).await {
            rendered_by_template.insert(template.1, rendered.texts.1);
        }
    }
    texts.visit_strings(&mut |_, text| {
        if let Some(value) = rendered_by_template.get(text.as_str()) {
            text.clone_from(value);
        }
        Ok(())
    })?;
    Ok(texts)
}

/// Returns a response of the same shape, whose values depend only on the request and on their path in the response.
pub(super) fn placeholder(lookup: &Lookup, response: &Value) -> Value {
    let request_data = if let Lookup::SecretWrite(_, data) = lookup { Some(&data.0) } else { None };
    replace_values(response, &format!("{lookup} {request_data:?}"))
}

fn replace_values(value: &Value, path: &str) -> Value {
    match value {
        Value::Null | Value::Bool(_) => value.clone(),
        Value::Number(_) => 0.into(),
        Value::String(_) => blake3::hash(path.as_bytes()).to_hex().as_str().into(),
        Value::Array(items) => items.iter().map(|item| replace_values(item, path)).collect(),
        Value::Object(items) => {
            items.iter().map(|(name, item)| (name.clone(), replace_values(item, &format!("{path}.{name}")))).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_terraform::template::TextLocation;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn stable_rendering_ignores_only_dynamic_secret_values() {
        let stable = async |role: &str, field: &str, password: &str, host: &str| {
            let place = TextLocation { block: String::new(), key: String::new() };
            let text = format!(
                r#"{{{{ with secret "{role}" }}}}{{{{ .Data.{field} }}}}{{{{ end }}}}@{{{{ with secret "kv" }}}}{{{{ .Data.host }}}}{{{{ end }}}}"#
            );
            let dynamic = Lookup::Secret(role.to_owned());
            let response = placeholder(&dynamic, &json!({"data": {"user": password, "password": password}}));
            let responses = [(dynamic, response), (Lookup::Secret("kv".to_owned()), json!({"data": {"host": host}}))];
            render_with_placeholders(&(place, text), &BTreeMap::new(), &responses.into()).await.unwrap().1
        };
        let first = stable("read", "password", "one", "a").await;
        assert_eq!(first, stable("read", "password", "two", "a").await);
        assert_ne!(first, stable("read", "password", "one", "b").await);
        assert_ne!(first, stable("write", "password", "one", "a").await);
        assert_ne!(first, stable("read", "user", "one", "a").await);
    }
}
