// Package kmsv1 holds the generated messages and client of chancery.kms.v1.CryptoService. Use them with
// chancery.Client.Crypto.
package kmsv1

//go:generate ../generate.sh
