"""sslyze, which asks in HTTP/1 whether a certificate is needed: managers speak HTTP/2 alone, and hang up."""

import sys

from sslyze import __main__ as sslyze
from sslyze import server_connectivity

server_connectivity._detect_client_auth_requirement_with_tls_1_3 = (
    lambda **_: server_connectivity.ClientAuthRequirementEnum.OPTIONAL
)
sys.exit(sslyze.main())
