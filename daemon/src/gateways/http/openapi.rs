//! The contract: an `OpenAPI` document that is held to the routes.

use http::HeaderValue;

use super::reply::Reply;

/// The document.
const DOCUMENT: &str = include_str!("openapi.json");

/// Shows the document.
pub(super) fn show() -> Reply {
    Reply::bytes(HeaderValue::from_static("application/json"), DOCUMENT)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::Value;

    use super::super::parameters::Takes;
    use super::super::route;
    use super::*;

    type Operations = BTreeMap<(String, String), BTreeSet<String>>;

    /// Methods, paths, and the parameters of each.
    fn promised(document: &Value) -> Operations {
        let mut all = Operations::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let given = operation["parameters"].as_array().into_iter().flatten();
                let given = given.filter(|one| one["in"] == "query");
                let names = given.map(|one| one["name"].as_str().unwrap().to_owned());
                all.insert((method.to_uppercase(), path.clone()), names.collect());
            }
        }
        all
    }

    fn names(takes: Takes) -> BTreeSet<String> {
        takes.iter().map(|(name, _)| (*name).to_owned()).collect()
    }

    #[test]
    fn the_contract_has_every_route_with_its_parameters() {
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        let routes: Operations = route::all()
            .map(|one| ((one.method.to_owned(), one.path.to_owned()), names(one.takes)))
            .collect();
        assert_eq!(promised(&document), routes);
    }

    #[test]
    fn references_in_the_contract_lead_somewhere() {
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        let mut seen = 0;
        for rest in DOCUMENT.split("\"$ref\": \"#").skip(1) {
            let to = rest.split('"').next().unwrap();
            assert!(document.pointer(to).is_some(), "{to}");
            seen += 1;
        }
        assert!(seen > 50, "only {seen} references were found");
    }
}
