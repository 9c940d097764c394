"""A pytest plugin that points hvac's suite at VAULT_ADDR, instead of a server that it starts."""

import os
from types import SimpleNamespace

from hvac import Client
from tests import utils
from tests.utils.hvac_integration_test_case import HvacIntegrationTestCase as Case

# Otherwise the suite runs `vault -version`, and skips everything if that fails.
utils.get_vault_version_string.cache = "1.16.0"

token = os.environ["VAULT_TOKEN"]
Case.manager = SimpleNamespace(client=Client(token=token), root_token=token, stop=lambda: None)
Case.setUpClass = classmethod(lambda cls: None)
