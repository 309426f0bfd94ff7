//! Checks that the values which `openapi.json` names in its descriptions exist.

use std::collections::BTreeSet;

use dsync_harness::process::Dev;
use dsync_harness::process::web::ask;
use dsync_harness::source::sources;
use serde_json::Value;

#[derive(Default)]
struct Contract {
    /// Fields, parameters, enumerated values and the segments of paths.
    names: BTreeSet<String>,
    /// The single words that descriptions put in backticks.
    quoted: BTreeSet<String>,
}

impl Contract {
    fn read(&mut self, key: &str, value: &Value) {
        self.names.extend(key.split('/').map(str::to_owned));
        match value {
            Value::Object(fields) => fields.iter().for_each(|(key, field)| self.read(key, field)),
            Value::Array(items) => items.iter().for_each(|item| self.read(key, item)),
            Value::String(text) if matches!(key, "description" | "summary") => {
                let words = text.split('`').skip(1).step_by(2).filter(|word| is_value(word));
                self.quoted.extend(words.map(str::to_owned));
            }
            Value::String(text) => self.names.extend([text.clone()]),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

fn is_value(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_lowercase())
        && word.chars().all(|c| c.is_ascii_lowercase() || "-_".contains(c))
}

/// Returns whether the source has `value` as a literal, or as a variant that serde renames.
fn can_produce(source: &str, value: &str) -> bool {
    let capitalized = |word: &str| {
        let (first, rest) = word.split_at(1);
        first.to_uppercase() + rest
    };
    let variant = format!("\n    {},", value.split('_').map(capitalized).collect::<String>());
    source.contains(&format!("\"{value}\""))
        || source.contains("rename_all") && source.contains(&variant)
}

#[tokio::test]
async fn every_value_that_the_contract_names_exists() {
    let mut contract = Contract::default();
    contract.read("", &ask(&Dev::start().lock, "GET /v1/openapi.json", b"").await.expect(200));
    assert!(contract.quoted.contains("duplicate"), "{:?}", contract.quoted);
    let mut product = sources();
    product.retain(|source| !source.product.is_empty());
    let mut unknown: Vec<_> = contract.quoted.difference(&contract.names).collect();
    unknown.retain(|value| !product.iter().any(|source| can_produce(&source.text, value)));
    assert!(unknown.is_empty(), "no node sends or accepts {unknown:?}");
}
