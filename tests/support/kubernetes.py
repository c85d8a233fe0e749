"""The objects of the manual's manifest for Kubernetes."""

import yaml

from tests.support.examples import ROOT

FOLDER = ROOT / "docs/operations"
OBJECTS = {each["kind"]: each for each in yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text())}
NODES = OBJECTS["StatefulSet"]["spec"]
POD = NODES["template"]["spec"]
(WEB,) = POD["containers"]
WORKERS = OBJECTS["Deployment"]["spec"]["template"]
