# Resources that Chancery does not have. After the move, only the `address` of their provider differs from the default.

variable "vault" {
  description = "The `address`, `ca_cert_file` and `token` of the old server, or nothing to use the environment's"
  default     = {}
}

provider "vault" {
  alias        = "old"
  address      = lookup(var.vault, "address", null)
  ca_cert_file = lookup(var.vault, "ca_cert_file", null)
  token        = lookup(var.vault, "token", null)
}

resource "vault_policy" "orders" {
  provider = vault.old
  name     = "orders"
  policy   = "path \"${vault_mount.transit.path}/encrypt/orders\" { capabilities = [\"update\"] }"
}

resource "vault_auth_backend" "approle" {
  provider = vault.old
  type     = "approle"
}

resource "vault_approle_auth_backend_role" "orders" {
  provider       = vault.old
  backend        = vault_auth_backend.approle.path
  role_name      = "orders"
  token_policies = [vault_policy.orders.name]
}

resource "vault_kv_secret_v2" "database" {
  provider  = vault.old
  mount     = "secret"
  name      = "database"
  data_json = jsonencode({ host = "db.${var.domain}" })
}

resource "vault_mount" "settings" {
  provider = vault.old
  path     = "settings"
  type     = "kv"
}

resource "vault_kv_secret" "mail" {
  provider  = vault.old
  path      = "${vault_mount.settings.path}/mail"
  data_json = jsonencode({ host = "mail.${var.domain}" })
}
