//! The output of `dsctl version` and `dsctl help exit-codes`.

use serde_json::json;

use crate::output::View;

/// Builds the output of `dsctl version`.
pub(crate) fn version_view(version: &str) -> View {
    let fields = json!({"program": "dsctl", "version": version, "protocol": "DSYNC/1"});
    View::document("Version", fields)
        .with_column_table("PROGRAM:program,VERSION:version,PROTOCOL:protocol")
        .with_name_field("version")
}

/// Builds the output of `dsctl help exit-codes`.
pub(crate) fn exit_codes_view(codes: &[(&str, &str)]) -> View {
    let items = codes.iter().map(|(code, meaning)| json!({"code": code, "meaning": meaning}));
    View::list("ExitCodeList", "ExitCode", items)
        .with_column_table("CODE:code,MEANING:meaning")
        .with_name_field("code")
}
