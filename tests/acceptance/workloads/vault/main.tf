terraform {
  required_providers {
    vault = { source = "registry.terraform.io/hashicorp/vault" }
  }
}

variable "pki_mount" {}
variable "domain" {}

resource "vault_mount" "transit" {
  path        = "terraform/transit"
  type        = "transit"
  description = "Managed by Terraform"
}

resource "vault_transit_secret_backend_key" "orders" {
  backend            = vault_mount.transit.path
  name               = "Orders_v1"
  deletion_allowed   = true
  auto_rotate_period = 90 * 24 * 3600
}

resource "vault_transit_secret_backend_key" "emails" {
  backend               = vault_mount.transit.path
  name                  = "emails"
  deletion_allowed      = true
  derived               = true
  convergent_encryption = true
}

resource "vault_transit_secret_backend_key" "releases" {
  backend          = vault_mount.transit.path
  name             = "releases"
  type             = "ecdsa-p256"
  deletion_allowed = true
}

data "vault_transit_encrypt" "greeting" {
  backend   = vault_mount.transit.path
  key       = vault_transit_secret_backend_key.orders.name
  plaintext = "hello"
}

data "vault_transit_decrypt" "greeting" {
  backend    = vault_mount.transit.path
  key        = vault_transit_secret_backend_key.orders.name
  ciphertext = data.vault_transit_encrypt.greeting.ciphertext
}

resource "vault_pki_secret_backend_role" "web" {
  backend          = var.pki_mount
  name             = "terraform"
  allowed_domains  = [var.domain]
  allow_subdomains = true
  ttl              = 3600
  max_ttl          = 86400
}

resource "vault_pki_secret_backend_cert" "www" {
  backend     = var.pki_mount
  name        = vault_pki_secret_backend_role.web.name
  common_name = "www.${var.domain}"
  revoke      = true
}

output "greeting" { value = nonsensitive(data.vault_transit_decrypt.greeting.plaintext) }
output "certificate" { value = "${vault_pki_secret_backend_cert.www.certificate}\n" }
