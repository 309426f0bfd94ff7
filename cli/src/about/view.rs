//! The output of `dsctl version` and `dsctl help exit-codes`.

use serde_json::json;

use crate::output::View;

/// Builds the output of `dsctl version`.
pub(crate) fn version(version: &str) -> View {
    let fields = json!({"program": "dsctl", "version": version, "protocol": "DSYNC/1"});
    View::document("Version", fields)
        .columns("PROGRAM:program,VERSION:version,PROTOCOL:protocol")
        .named("version")
}

/// Builds the output of `dsctl help exit-codes`.
pub(crate) fn exit_codes(codes: &[(&str, &str)]) -> View {
    let items = codes.iter().map(|(code, meaning)| json!({"code": code, "meaning": meaning}));
    View::list("ExitCodeList", "ExitCode", items).columns("CODE:code,MEANING:meaning").named("code")
}
