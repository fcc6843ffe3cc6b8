//! Checks that the OpenAPI document has all that the document of 0.5.0 has. The names of schemas do not matter.

use std::process::Command;

use serde_json::{Value, json};

/// The answer of 0.5.0 to `GET /v1/openapi.json`.
fn read_released_document() -> Value {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/77098989-openapi.json.gz");
    serde_json::from_slice(&Command::new("gzip").args(["-dc", file]).output().unwrap().stdout).unwrap()
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    match schema["$ref"].as_str() {
        Some(target) => document.pointer(target.trim_prefix('#')).expect("a schema"),
        None => schema,
    }
}

#[derive(Clone, Copy)]
enum Side {
    Request,
    Response,
}

/// Two documents. Each method lists the changes that would break a client of the old one.
struct Comparison<'a> {
    old: &'a Value,
    new: &'a Value,
}

impl Comparison<'_> {
    fn find_losses(&self) -> Vec<String> {
        let mut losses = Vec::new();
        for (path, methods) in entries(&self.old["paths"]) {
            for (method, old) in entries(methods) {
                let found = self.compare_routes(old, &self.new["paths"][path][method]);
                losses.extend(found.iter().map(|loss| format!("{method} {path}{loss}")));
            }
        }
        losses
    }

    fn compare_routes(&self, old: &Value, new: &Value) -> Vec<String> {
        if new.is_null() {
            return vec![" is gone".to_owned()];
        }
        let mut losses = Vec::new();
        let old_parameters = items(&old["parameters"]);
        let new_parameters = items(&new["parameters"]);
        for parameter in old_parameters.iter().filter(|it| !new_parameters.contains(it)) {
            losses.push(format!(" ?{} is gone or has changed", parameter["name"]));
        }
        for parameter in new_parameters.iter().filter(|it| it["required"] == true && !old_parameters.contains(it)) {
            losses.push(format!(" ?{} is now required", parameter["name"]));
        }
        if old["requestBody"].is_null() && new["requestBody"]["required"] == true {
            losses.push(" request is now required".to_owned());
        }

        let mut bodies = vec![("request", &old["requestBody"], &new["requestBody"], Side::Request)];
        for (status, response) in entries(&old["responses"]) {
            bodies.push((status, response, &new["responses"][status], Side::Response));
        }
        for (name, old, new, side) in bodies {
            if new.is_null() && !old.is_null() {
                losses.push(format!(" {name} is gone"));
                continue;
            }
            for (media_type, content) in entries(&old["content"]) {
                let found = self.compare_schemas(&content["schema"], &new["content"][media_type]["schema"], side);
                losses.extend(found.iter().map(|loss| format!(" {name}{loss}")));
            }
        }
        losses
    }

    fn compare_schemas(&self, old: &Value, new: &Value, side: Side) -> Vec<String> {
        let old = resolve(self.old, old);
        let new = resolve(self.new, new);
        // `true` allows any value, and `false` forbids further fields. Neither promises a field.
        if !old.is_object() {
            return Vec::new();
        }
        if new.is_null() {
            return vec![" is gone".to_owned()];
        }

        let mut losses = Vec::new();
        for key in ["type", "format", "const"].into_iter().filter(|key| old[key] != new[key]) {
            losses.push(format!(" has the {key} {} instead of {}", new[key], old[key]));
        }
        for word in items(&old["enum"]).iter().filter(|word| !items(&new["enum"]).contains(word)) {
            losses.push(format!(" has lost the value {word}"));
        }
        for key in ["oneOf", "anyOf"] {
            for variant in items(&old[key]) {
                let candidates = items(&new[key]).iter().map(|new| self.compare_schemas(variant, new, side));
                losses.extend(candidates.min_by_key(Vec::len).unwrap_or_else(|| vec![format!(" has no {key}")]));
            }
        }

        let (fewer, more, change) = match side {
            Side::Request => (new, old, "is now required"),
            Side::Response => (old, new, "may now be absent"),
        };
        for name in items(&fewer["required"]).iter().filter(|name| !items(&more["required"]).contains(name)) {
            losses.push(format!(".{} {change}", name.as_str().expect("a name")));
        }

        let mut parts = Vec::new();
        for key in ["properties", "patternProperties"] {
            parts.extend(entries(&old[key]).map(|(name, field)| (format!(".{name}"), field, &new[key][name])));
        }
        for key in ["items", "additionalProperties", "contentSchema"] {
            parts.push(("[]".to_owned(), &old[key], &new[key]));
        }
        for (index, item) in items(&old["prefixItems"]).iter().enumerate() {
            parts.push((format!("[{index}]"), item, &new["prefixItems"][index]));
        }
        for (place, old, new) in parts {
            losses.extend(self.compare_schemas(old, new, side).iter().map(|loss| format!("{place}{loss}")));
        }
        losses
    }
}

#[test]
fn document_has_lost_nothing_since_the_release() {
    let losses = Comparison { old: &read_released_document(), new: &dunlin_api::openapi_document() }.find_losses();
    assert!(losses.is_empty(), "clients of 0.5.0 would break:\n{}", losses.join("\n"));
}

#[test]
fn comparison_finds_each_kind_of_loss() {
    const SCALE: &str = "/paths/~1v1~1scale/post/requestBody/content/application~1json/schema";
    const NODE: &str = "/components/schemas/ExtendedNodeRow";
    let cases = [
        ("/paths/~1v1~1nodes/get".to_owned(), Value::Null, "get /v1/nodes is gone"),
        ("/paths/~1v1~1logs/get/parameters/0/name".to_owned(), json!("x"), "?\"replica\" is gone or has changed"),
        (format!("{SCALE}/required"), json!(["rack"]), "post /v1/scale request.rack is now required"),
        (format!("{SCALE}/properties/ack"), Value::Null, "post /v1/scale request.ack is gone"),
        (format!("{NODE}/properties/site"), Value::Null, "get /v1/nodes 200[].site is gone"),
        (format!("{NODE}/properties/me/type"), json!("string"), ".me has the type \"string\" instead of \"boolean\""),
        (format!("{NODE}/required"), json!([]), "get /v1/nodes 200[].name may now be absent"),
        ("/components/schemas/Ack/oneOf/0/const".to_owned(), json!("x"), " instead of \"default\""),
    ];
    let old = read_released_document();
    for (pointer, value, expected) in cases {
        let mut new = old.clone();
        *new.pointer_mut(&pointer).expect(&pointer) = value;
        let losses = Comparison { old: &old, new: &new }.find_losses();
        assert!(losses.iter().any(|loss| loss.ends_with(expected)), "{expected}: {losses:?}");
    }
}
