//! `openapi.json`, made from the table of routes and the types of their parameters and answers.

use std::mem::take;
use std::sync::LazyLock;

use dsync_ops::documents::{API_VERSION, merge_objects};
use dsync_ops::parameters::{Location, Shape, Spec, object_schema};
use dsync_ops::{Answer, Method};
use http::HeaderValue;
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::problem::ProblemDocument;
use super::reply::Reply;
use super::route::{self, Endpoint};

const DESCRIPTION: &str = "Locks, job queues and a cache. Any node answers any request. Parameters \
    are in the query or, unless the body is a payload, in a JSON object as the body. Shell scripts \
    can add field=NAME, to get one field of a document as text; it is not listed, because generated \
    clients expect JSON.";
const IDEMPOTENCY_KEY: &str = "Identifies the request: a retry has no second effect and gets the first \
    answer, as long as that is kept (8 s for a cache write, up to 10 minutes for others; \
    see Errors and retries in the manual).";
const SCHEMAS: &str = "/components/schemas";

/// Returns the reply that contains the `OpenAPI` document.
pub(super) fn openapi_reply() -> Reply {
    static TEXT: LazyLock<String> = LazyLock::new(|| format!("{:#}\n", build_openapi_document()));
    Reply::bytes(HeaderValue::from_static("application/json"), TEXT.as_str())
}

fn build_openapi_document() -> Value {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let generator = settings.with(|to| to.definitions_path = SCHEMAS.into()).into_generator();
    let mut responses = Responses { generator, kinds: Map::new(), all: Map::new() };
    let mut paths = Map::new();
    for endpoint in route::all() {
        (endpoint.responses)(&mut responses);
        let method = endpoint.route.method.as_str().to_lowercase();
        let methods = paths.entry(endpoint.route.path).or_insert_with(|| json!({}));
        *methods = merge_objects(
            methods.take(),
            json!({ method: operation(endpoint, take(&mut responses.all)) }),
        );
    }
    let Responses { mut generator, mut kinds, .. } = responses;
    let problem = generator.subschema_for::<ProblemDocument<'_>>();
    // A nested type with the same name as a document kind would overwrite that kind's schema. A
    // test checks for this.
    kinds.extend(generator.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": {"title": "dsync", "version": "1", "description": DESCRIPTION},
        "security": [{}, {"token": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": {"Problem": {
                "description": "The request failed.",
                "content": {"application/problem+json": {"schema": problem}},
            }},
            "schemas": kinds,
        },
    })
}

/// Collects the successful responses of a route.
pub(super) struct Responses {
    generator: SchemaGenerator,
    /// The schemas of all kinds of documents.
    kinds: Map<String, Value>,
    /// The responses of the current route, by status.
    all: Map<String, Value>,
}

impl Responses {
    /// Adds a JSON response with this status.
    pub(super) fn add_document<A: Answer>(&mut self, status: u16) {
        let schema = self.register_schemas(A::schemas);
        self.add(status, "application/json", &schema);
    }

    /// Adds a response that is one of several documents, distinguished by `kind`. `title` names the
    /// type in generated clients.
    pub(super) fn add_one_of<A: Answer>(&mut self, status: u16, title: &str) {
        // Without an explicit mapping, the generator for TypeScript writes an empty type.
        let kinds = A::schemas(&mut self.generator).into_iter();
        let mapping: Map<String, Value> =
            kinds.map(|(kind, _)| (kind.to_owned(), json!(format!("#{SCHEMAS}/{kind}")))).collect();
        let discriminator = json!({"propertyName": "kind", "mapping": mapping});
        let union = self.register_schemas(A::schemas);
        let schema = merge_objects(union, json!({"title": title, "discriminator": discriminator}));
        self.add(status, "application/json", &schema);
    }

    /// Adds a response of server-sent events, each with a document of type `A` as its data.
    pub(super) fn add_event_stream<A: Answer>(&mut self) {
        let about = format!("Events whose data is a {}.", A::KIND);
        drop(self.register_schemas(A::schemas));
        self.add(200, "text/event-stream", &json!({"type": "string", "description": about}));
    }

    /// Adds a binary response.
    pub(super) fn bytes(&mut self) {
        self.add(200, "application/octet-stream", &json!({"type": "string", "format": "binary"}));
    }

    /// Adds a plain text response.
    pub(super) fn add_plain_text(&mut self) {
        self.add(200, "text/plain", &json!({"type": "string"}));
    }

    /// Adds a JSON response without a detailed schema.
    pub(super) fn add_any_object(&mut self) {
        self.add(200, "application/json", &json!({"type": "object"}));
    }

    /// Adds a header to the response with this status.
    pub(super) fn add_header(&mut self, status: u16, name: &str, about: &str) {
        let header = json!({ name: {"description": about, "schema": {"type": "string"}} });
        let response = self.response_entry(status);
        *response = merge_objects(response.take(), json!({"headers": header}));
    }

    /// Adds a response without a body.
    pub(super) fn add_empty(&mut self, status: u16) {
        self.response_entry(status);
    }

    fn response_entry(&mut self, status: u16) -> &mut Value {
        let reason =
            http::StatusCode::from_u16(status).ok().and_then(|code| code.canonical_reason());
        self.all.entry(status.to_string()).or_insert_with(|| json!({"description": reason}))
    }

    fn add(&mut self, status: u16, media_type: &str, schema: &Value) {
        let Value::Object(response) = self.response_entry(status) else { return };
        let content = response.entry("content").or_insert_with(|| json!({}));
        *content = merge_objects(content.take(), json!({ media_type: {"schema": schema} }));
    }

    /// Registers the kinds of an answer, and returns the schema that refers to them.
    fn register_schemas(
        &mut self,
        schemas: fn(&mut SchemaGenerator) -> dsync_ops::Schemas,
    ) -> Value {
        let mut references = Vec::new();
        for (kind, schema) in schemas(&mut self.generator) {
            self.kinds.insert(kind.to_owned(), with_envelope(kind, schema));
            references.push(json!({"$ref": format!("#{SCHEMAS}/{kind}")}));
        }
        match <[Value; 1]>::try_from(references) {
            Ok([only]) => only,
            Err(several) => json!({"oneOf": several}),
        }
    }
}

/// Adds `apiVersion` and `kind`, with which every document begins, to a schema.
fn with_envelope(kind: &str, mut schema: Schema) -> Value {
    let constant = |value| json!({"type": "string", "const": value});
    let envelope = json!({"apiVersion": constant(API_VERSION), "kind": constant(kind)});
    let properties = merge_objects(envelope, schema.remove("properties").unwrap_or_default());
    let mut required = vec![json!("apiVersion"), json!("kind")];
    if let Some(Value::Array(more)) = schema.remove("required") {
        required.extend(more);
    }
    merge_objects(schema.into(), json!({"properties": properties, "required": required}))
}

fn operation(endpoint: &Endpoint, responses: Map<String, Value>) -> Value {
    let route = endpoint.route;
    let words = route.path.trim_start_matches("/v1").trim_end_matches("{name}").trim_matches('/');
    let id = route.id.map_or_else(|| words.replace(['/', '-'], "_"), str::to_owned);
    let tag = words.split_once('/').map_or("node", |(noun, _)| noun);
    let body = describe_request_body(endpoint);
    let problem = json!({"default": {"$ref": "#/components/responses/Problem"}});
    let mut operation = json!({
        "operationId": id,
        "summary": endpoint.about,
        "tags": [tag],
        "parameters": parameters(endpoint),
        "responses": merge_objects(responses.into(), problem),
    });
    if let Some(alias) = route.alias {
        operation = merge_objects(operation, json!({"description": format!("Also at `{alias}`.")}));
    }
    merge_objects(operation, body.map_or(Value::Null, |body| json!({"requestBody": body})))
}

/// A route is described with a JSON body if it takes a list, which may be too long for a query.
fn has_json_body(endpoint: &Endpoint) -> bool {
    let specs = || endpoint.specs.iter();
    endpoint.route.method == Method::Post
        && specs().all(|spec| spec.location != Location::Body)
        && specs().any(|spec| matches!(spec.shape, Shape::List | Shape::Objects))
}

fn describe_request_body(endpoint: &Endpoint) -> Option<Value> {
    if let Some(spec) = endpoint.specs.iter().find(|spec| spec.location == Location::Body) {
        let content = json!({"application/octet-stream": {"schema": spec.schema()}});
        return Some(json!({"description": spec.about, "required": true, "content": content}));
    }
    has_json_body(endpoint).then(|| {
        let content = json!({"application/json": {"schema": object_schema(endpoint.specs)}});
        json!({"description": "The parameters, in place of the query", "content": content})
    })
}

fn parameters(endpoint: &Endpoint) -> Vec<Value> {
    let text = |name: &str, location: &str, about: &str| json!({"name": name, "in": location, "description": about, "schema": {"type": "string"}});
    let may_be_in_body = has_json_body(endpoint);
    let mut all: Vec<_> =
        endpoint.specs.iter().filter_map(|spec| describe_parameter(spec, may_be_in_body)).collect();
    all.extend(endpoint.headers.iter().map(|(name, about)| text(name, "header", about)));
    match (endpoint.route.method, endpoint.route.takes_idempotency_key) {
        (Method::Get, _) => {}
        (_, true) => {
            let schema = json!({"type": "string", "pattern": "^[!-~]([ -~]{0,253}[!-~])?$"});
            all.push(merge_objects(
                text("Idempotency-Key", "header", IDEMPOTENCY_KEY),
                json!({"schema": schema}),
            ));
        }
        (_, false) => {
            let refused = text("Idempotency-Key", "header", "This route rejects this header");
            all.push(merge_objects(
                refused,
                json!({"deprecated": true, "schema": {"type": "string", "not": {}}}),
            ));
        }
    }
    all
}

fn describe_parameter(spec: &Spec, may_be_in_body: bool) -> Option<Value> {
    let (name, location, is_required) = match spec.location {
        Location::Body => return None,
        Location::Path => ("name", "path", true),
        Location::Query => (spec.name, "query", spec.is_required && !may_be_in_body),
    };
    let (about, schema) = match spec.shape {
        Shape::Objects => (
            format!("{}, as JSON text", spec.about),
            json!({"type": "string", "pattern": r"^\[\{.*\}\]$"}),
        ),
        Shape::Pairs => (format!("{} [as NAME=VALUE]", spec.about), spec.schema()),
        Shape::Scalar | Shape::Duration | Shape::List => (spec.description(), spec.schema()),
    };
    Some(
        json!({"name": name, "in": location, "required": is_required, "description": about, "schema": schema}),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn schemas_restrict_names_and_keys_and_forbid_unknown_fields() {
        let document = build_openapi_document();
        let paths = document["paths"].as_object().unwrap().values();
        for operation in paths.flat_map(|methods| methods.as_object().unwrap().values()) {
            let id = &operation["operationId"];
            for parameter in operation["parameters"].as_array().unwrap() {
                let schema = &parameter["schema"];
                if parameter["name"] == "Idempotency-Key" || schema["maxLength"].is_number() {
                    assert!(
                        schema["pattern"].is_string() || schema["not"].is_object(),
                        "{id}: {parameter}"
                    );
                }
            }
            let body = operation.pointer("/requestBody/content/application~1json/schema");
            assert!(body.is_none_or(|body| body["additionalProperties"] == false), "{id}");
        }
    }

    #[test]
    fn all_schema_references_resolve() {
        let document = build_openapi_document();
        let text = document.to_string();
        let targets: Vec<_> = text.split("\"$ref\":\"#").skip(1).collect();
        assert!(targets.len() > 100, "only {} references were found", targets.len());
        for to in targets.iter().map(|rest| rest.split('"').next().unwrap()) {
            assert!(document.pointer(to).is_some(), "{to}");
        }
    }

    #[test]
    fn operations_have_unique_ids_descriptions_and_matching_kinds() {
        let document = build_openapi_document();
        let mut ids = BTreeSet::new();
        let paths = document["paths"].as_object().unwrap().values();
        for operation in paths.flat_map(|methods| methods.as_object().unwrap().values()) {
            let id = operation["operationId"].as_str().unwrap();
            assert!(ids.insert(id), "{id} names two operations");
            assert_ne!(operation["summary"], "", "{id}");
            for parameter in operation["parameters"].as_array().unwrap() {
                assert_ne!(parameter["description"], "", "{id}: {parameter}");
            }
            for response in operation["responses"].as_object().unwrap().values() {
                let to = response.pointer("/content/application~1json/schema/$ref");
                let Some(to) = to.and_then(Value::as_str) else { continue };
                let kind = &document.pointer(&to[1..]).unwrap()["properties"]["kind"]["const"];
                let hint = "give the type of a part another name, with #[schemars(rename)]";
                assert_eq!(kind.as_str(), to.rsplit('/').next(), "{id}: {hint}");
            }
        }
    }
}
