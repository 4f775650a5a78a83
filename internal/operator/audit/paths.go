// SPDX-License-Identifier: Apache-2.0

package audit

// These tables list every path where write access yields certificates for the names of enrolled
// hosts. TestAuditClassifiesAllWritablePaths compares them with OpenBao's OpenAPI specification. A
// path that ends in a slash matches any name after the slash.

// rolePaths are the endpoints that sign with a PKI role. They exist below the role's mount, and
// below each issuer in that mount.
var rolePaths = []string{"sign/", "issue/"}

// hostPaths are the endpoints that assign a different TPM to a host, or free the host's name for
// another TPM. Each is appended to the path of the host's record.
var hostPaths = []string{"", "/replace", "/rename"}

// issuerSigningPaths are the endpoints that can sign any name. They are relative to each issuer of
// a PKI mount.
var issuerSigningPaths = []string{"sign-verbatim", "sign-verbatim/", "sign-intermediate", "sign-self-issued"}

// crossSignPaths are the endpoints that can sign a cross certificate, which makes hosts accept a
// new root. They are relative to a root's issuer path.
var crossSignPaths = []string{"sign-self-issued", "sign-intermediate"}

// mountSigningPaths are the endpoints that can sign any name, or that control which names are
// signed. They are relative to a PKI mount. CEL roles are included because the audit cannot
// evaluate what a CEL program allows.
var mountSigningPaths = []string{
	"sign-verbatim", "sign-verbatim/", "root/sign-intermediate", "root/sign-self-issued",
	"roles/", "cel/roles/", "cel/sign/", "cel/issue/", "config/acme",
}

// authMethodPaths are relative to the auth method. They can write host records, assign policies to
// hosts, trust additional TPM vendors, accept proofs that were made for other servers, or replace
// the fleet file that an operator applies after a restore.
var authMethodPaths = []string{"inventory", "role/", "config", "fleet-file"}

// systemPaths are the endpoints that change a policy's rules, or assign a policy to other
// identities.
var systemPaths = []string{
	"sys/policies/acl/", "sys/policy/",
	"identity/entity", "identity/entity/id/", "identity/entity/name/", "identity/entity/merge",
	"identity/entity-alias", "identity/entity-alias/id/", "identity/alias", "identity/alias/id/", "identity/persona", "identity/persona/id/",
	"identity/group", "identity/group/id/", "identity/group/name/", "identity/group-alias", "identity/group-alias/id/",
}
