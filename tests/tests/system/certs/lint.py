"""Runs pkilint on each distinct PEM block in the given files, and prints warnings and errors."""

import re
import sys
from pathlib import Path

from pkilint.bin import lint_crl, lint_pkix_cert


def lint(label, program, *args):
    text = "".join(Path(name).read_text() for name in sys.argv[1:])
    blocks = set(re.findall(f"-----BEGIN {label}-----[^-]+-----END {label}-----", text))
    for block in blocks:
        Path("block").write_text(block)
        program.main(["lint", "--severity", "WARNING", *args, "block"])
    return len(blocks)


certificates = lint("CERTIFICATE", lint_pkix_cert)
crls = lint("X509 CRL", lint_crl, "-t", "CRL", "-p", "PKIX")
print(f"checked {certificates} certificates and {crls} CRLs")
