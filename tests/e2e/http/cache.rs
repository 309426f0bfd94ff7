//! The cache over HTTP.

use dsync_harness::process::Dev;
use dsync_harness::process::web::{Answer, ask, ask_with};
use serde_json::json;

const KEY: &str = "/v1/cache/key/user/42";

async fn request_key(dev: &Dev, method: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    ask_with(&dev.cache, &format!("{method} {KEY}"), headers, body).await
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn cache_keys_have_etags_and_honor_conditional_requests() {
        let dev = Dev::start();
        assert_eq!(request_key(&dev, "GET", &[], b"").await.status, 404);
        let value: &[u8] = b"\0ada\xff";
        let set = request_key(&dev, "PUT", &[("If-None-Match", "*")], value).await;
        let tag = set.header("etag").to_owned();
        assert_eq!(format!("\"{}\"", set.expect(200)["version"].as_str().unwrap()), tag);
        let read = request_key(&dev, "GET", &[], b"").await;
        assert_eq!((read.status, read.body.as_slice(), read.header("etag")), (200, value, &*tag));
        let known = request_key(&dev, "GET", &[("If-None-Match", &tag)], b"").await;
        assert_eq!((known.status, known.body.len()), (304, 0));
        let accept = "application/json, application/problem+json";
        let json = request_key(&dev, "GET", &[("Accept", accept)], b"").await.expect(200);
        assert_eq!((&json["key"], &json["value_base64"]), (&json!("user/42"), &json!("AGFkYf8=")));

        let unmet = request_key(&dev, "PUT", &[("If-None-Match", "*")], b"bob").await.expect(412);
        assert_eq!(format!("\"{}\"", unmet["version"].as_str().unwrap()), tag);
        let newer = request_key(&dev, "PUT", &[("If-Match", &tag)], b"bob").await;
        newer.expect(200);
        request_key(&dev, "PUT", &[("If-Match", &tag)], b"cid").await.expect(412);
        request_key(&dev, "DELETE", &[("If-Match", &tag)], b"").await.expect(412);
        // Another node has the current value at once.
        assert_eq!(ask(&dev.lock, &format!("GET {KEY}"), b"").await.text(), "bob");
        let tag = newer.header("etag").to_owned();
        assert_eq!(
            request_key(&dev, "DELETE", &[("If-Match", &tag)], b"").await.expect(200)["result"],
            "deleted"
        );
        assert_eq!(request_key(&dev, "DELETE", &[], b"").await.expect(200)["result"], "missing");
    }

    #[tokio::test]
    async fn unsupported_or_malformed_conditions_are_rejected() {
        let dev = Dev::start();
        let tag = request_key(&dev, "PUT", &[], b"1").await.header("etag").to_owned();
        let put = format!("PUT {KEY}");
        let incr = "POST /v1/cache/incr/user/42";
        for (line, headers) in [
            (&*put, &[("If-Match", "“1”")][..]),
            (&put, &[("If-None-Match", "✱")]),
            (&put, &[("If-Match", &tag), ("If-Match", "\"0\"")]),
            (&put, &[("Content-Range", "bytes 0-0/9")]),
            (&put, &[("If-Unmodified-Since", "Thu, 01 Jan 1970 00:00:00 GMT")]),
            (incr, &[("If-Match", "\"0\"")]),
            ("POST /v1/cache/del?keys=user/42", &[("If-Match", "\"0\"")]),
            ("POST /v1/cache/invalidate?prefix=user/", &[("If-None-Match", "*")]),
        ] {
            let body: &[u8] = if line == put { b"2" } else { b"" };
            let refused = ask_with(&dev.cache, line, headers, body).await;
            assert_eq!(refused.status, 400, "{line} {headers:?}: {}", refused.text());
        }
        assert_eq!(request_key(&dev, "GET", &[], b"").await.header("etag"), tag);
    }

    #[tokio::test]
    async fn incr_batch_routes_and_tag_invalidation_work_over_http() {
        let dev = Dev::start();
        let post = async |line: &str, body: &str| {
            ask(&dev.lock, &format!("POST /v1/cache/{line}"), body.as_bytes()).await
        };
        assert_eq!(post("incr/visits", "").await.expect(200)["number"], "1");
        assert_eq!(post("incr/visits?by=-3", "").await.expect(200)["number"], "-2");
        let items = json!({"items": [
            {"key": "a/1", "value": "x", "tags": ["t"]}, {"key": "a/2", "value_base64": "/w==", "ttl": "1h"},
        ]});
        let set = post("mset", &items.to_string()).await.expect(200);
        assert_eq!(
            (&set["items"][0]["result"], &set["items"][1]["result"]),
            (&json!("set"), &json!("set"))
        );
        let read = post("mget", r#"{"keys": ["a/1", "a/2", "a/3"]}"#).await.expect(200);
        assert_eq!(
            (&read["items"][0]["value"], &read["items"][2]["version"]),
            (&json!("x"), &json!(null))
        );
        assert_eq!(post("incr/a/1", "").await.expect(409)["code"], "not_a_number");
        let keys = ask(&dev.lock, "GET /v1/cache/keys?prefix=a/", b"").await.expect(200);
        assert_eq!(keys["items"].as_array().unwrap().len(), 2, "{keys}");
        assert_eq!(post("invalidate?tag=t", "").await.expect(200)["deleted"], 1);
        post("invalidate?prefix=", "").await.expect(400);
        post("invalidate?prefix=&all", "").await.expect(400);
        let gone = post("del", r#"{"keys": ["a/1", "a/2"]}"#).await.expect(200);
        assert_eq!(
            (&gone["items"][0]["result"], &gone["items"][1]["result"]),
            (&json!("missing"), &json!("deleted"))
        );
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_repeated_load_gets_the_ticket_of_its_first_attempt() {
        let dev = Dev::start();
        let load = async |key| {
            let headers = [("Idempotency-Key", key)];
            ask_with(&dev.cache, "POST /v1/cache/load/k?lease=1h", &headers, b"").await.expect(200)
        };
        let (first, again) = (load("mine").await, load("mine").await);
        assert_eq!((&again["result"], &again["ticket"]), (&json!("load"), &first["ticket"]));
        assert_eq!(load("another").await["result"], "busy");
    }
}
