# The resources and data sources of Terraform's Vault provider for KV v2 and certificates.

terraform {
  required_providers {
    vault = { source = "registry.terraform.io/hashicorp/vault" }
  }
}

variable "password" {}

resource "vault_mount" "prod" {
  path        = "prod"
  type        = "kv"
  options     = { version = "2" }
  description = "Production"
}

resource "vault_kv_secret_backend_v2" "prod" {
  mount        = vault_mount.prod.path
  max_versions = 7
}

resource "vault_kv_secret_v2" "db" {
  mount     = vault_mount.prod.path
  name      = "app/db"
  data_json = jsonencode({ password = var.password })
  custom_metadata {
    max_versions = 5
    data         = { team = "shop" }
  }
}

resource "vault_generic_secret" "copy" {
  path      = "secret/app/copy"
  data_json = data.vault_kv_secret_v2.db.data_json
}

data "vault_kv_secret_v2" "db" {
  mount = vault_mount.prod.path
  name  = vault_kv_secret_v2.db.name
}

resource "vault_pki_secret_backend_cert" "web" {
  backend     = "pki"
  name        = "web"
  common_name = "a.example"
  revoke      = true
}
