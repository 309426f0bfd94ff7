"""Checks the responses in answers.json against the schemas in openapi.json, and prints their number."""

import json
import sys
from pathlib import Path

from jsonschema import Draft202012Validator

contract = json.loads(Path("openapi.json").read_text())
answers = json.loads(Path("answers.json").read_text())
for name, schema in contract["components"]["schemas"].items():
    # Clients must accept more fields, but a field that a node sends must be described.
    if "properties" in schema and name != "Problem":
        schema.setdefault("unevaluatedProperties", False)
for answer in answers:
    responses = contract["paths"][answer["path"]][answer["method"]]["responses"]
    response = responses.get(str(answer["status"]), contract["components"]["responses"]["Problem"])
    schema = response["content"][answer["type"]]["schema"]
    Draft202012Validator({**schema, "components": contract["components"]}).validate(answer["body"])
sys.stdout.write(f"{len(answers)}\n")
