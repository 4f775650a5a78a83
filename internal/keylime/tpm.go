// SPDX-License-Identifier: Apache-2.0

package keylime

import "cmp"

// Bank returns the PCR bank that a Keylime agent quotes.
func (s Settings) Bank() string { return s.Get("tpm_hash_alg", "sha256") }

// EK returns the type of a Keylime agent's endorsement key, by its name in agent.toml if it has one.
func (s Settings) EK() string {
	algorithm := s.Get("tpm_encryption_alg", "rsa")
	names := map[string]string{"rsa": "rsa2048", "ecc": "p256", "ecc256": "p256", "ecc_nist_p256": "p256", "ecc384": "p384", "ecc_nist_p384": "p384"}
	return cmp.Or(names[algorithm], algorithm)
}
