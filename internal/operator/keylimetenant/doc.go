// SPDX-License-Identifier: Apache-2.0

// Package keylimetenant reads and stores runtime policies, and fetches IMA logs, as Keylime's tenant.
//
// It sends its requests with the Keylime controller's client, which authenticates the server. It takes
// addresses and certificates from the configuration of keylime_tenant, so it also works before a
// deployment is migrated to Omen. Start reading at [Open].
package keylimetenant
