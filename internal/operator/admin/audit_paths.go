// SPDX-License-Identifier: Apache-2.0

package admin

// These tables have every path at which a write gives the names of enrolled hosts. A test compares
// them with OpenBao's own list of paths. A path that ends in a slash takes any name after it.

// rolePaths sign the names of one PKI role. They are below its mount, and below each issuer there.
var rolePaths = []string{"sign/", "issue/"}

// hostPaths give a host another TPM, or free its name for one. They follow the path of its record.
var hostPaths = []string{"", "/replace", "/rename"}

// issuerPaths sign any name. They are below each issuer of a PKI mount.
var issuerPaths = []string{"sign-verbatim", "sign-verbatim/", "sign-intermediate", "sign-self-issued"}

// crossSignPaths are below a root. Each can sign the cross certificate by which hosts accept a new root.
var crossSignPaths = []string{"sign-self-issued", "sign-intermediate"}

// mountPaths are below a PKI mount. They sign any name, or decide which names are signed. What the
// program of a CEL role allows cannot be judged.
var mountPaths = []string{
	"sign-verbatim", "sign-verbatim/", "root/sign-intermediate", "root/sign-self-issued",
	"roles/", "cel/roles/", "cel/sign/", "cel/issue/", "config/acme",
}

// authMethodPaths are below the auth method. They write records of hosts, give hosts policies, or
// accept other vendors and proofs that were made for other servers.
var authMethodPaths = []string{"inventory", "role/", "config"}

// systemPaths change what a policy allows, or which identity has it.
var systemPaths = []string{
	"sys/policies/acl/", "sys/policy/",
	"identity/entity", "identity/entity/id/", "identity/entity/name/", "identity/entity/merge",
	"identity/entity-alias", "identity/entity-alias/id/", "identity/alias", "identity/alias/id/", "identity/persona", "identity/persona/id/",
	"identity/group", "identity/group/id/", "identity/group/name/", "identity/group-alias", "identity/group-alias/id/",
}
