// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/shared/joindoc"
)

// DefaultAuthPath is the default mount path of the auth method.
const DefaultAuthPath = "auth/tpm"

// Mount describes a mounted auth method or secrets engine.
type Mount struct {
	Type, Accessor, Description string

	Version        string `json:"plugin_version"`
	RunningVersion string `json:"running_plugin_version"`
	RunningDigest  string `json:"running_sha256"`

	Options struct{ Version string } // version of a KV mount

	Config struct { // fields that the audit log records without hashing
		RequestKeys  []string `json:"audit_non_hmac_request_keys"`
		ResponseKeys []string `json:"audit_non_hmac_response_keys"`
	}
}

// Mounts maps mount paths, which end in a slash, to mounts.
type Mounts map[string]Mount

// PluginNames returns the names under which the plugin may be registered. The first is the
// documented name. The second is the name of the binary, which OpenBao uses if it discovers the
// binary itself.
func PluginNames() []string { return []string{"tpm", "openbao-plugin-auth-tpm"} }

// PathsOfType returns the sorted paths of the mounts that have one of the given types.
func (m Mounts) PathsOfType(types ...string) (paths []string) {
	for _, path := range slices.Sorted(maps.Keys(m)) {
		if slices.Contains(types, m[path].Type) {
			paths = append(paths, strings.Trim(path, "/"))
		}
	}
	return paths
}

// ErrNoAuthMethod means that [Open] found no mount of the plugin.
var ErrNoAuthMethod = errors.New("OpenBao has no auth method of type tpm that this token can use") //nolint:staticcheck // OpenBao is a name

// Open calls [Connect], and then [Client.FindMounts].
func Open(ctx context.Context) *Client { return Connect(ctx).FindMounts() }

// FindMounts finds the fleet's mounts among those that the token may see, and returns c.
func (c *Client) FindMounts() *Client {
	mounts := Get[struct{ Auth, Secret Mounts }](c.WithErrorPrefix("find the mounts of the fleet"), "sys/internal/ui/mounts")
	name := "tpm"
	switch found := mounts.Auth.PathsOfType(PluginNames()...); {
	case mounts.Auth == nil && mounts.Secret == nil: // OpenBao sends both lists, even if they are empty
		c.Failf(ForeignHint, "find the mounts of the fleet: %w", ErrNotOpenBao)
	case len(found) == 0:
		c.Failf(`run "omen init" to create it. If it is in a namespace, set BAO_NAMESPACE, or namespace in the fleet file`, "%w", ErrNoAuthMethod)
	case len(found) == 1:
		name = found[0]
	case !slices.Contains(found, name):
		c.Failf("", "several auth methods have type tpm, and none is at auth/tpm: auth/%s", strings.Join(found, ", auth/"))
	}
	method := mounts.Auth[name+"/"]
	c.AuthPath = "auth/" + name
	c.Accessor = method.Accessor
	c.PluginVersion = method.RunningVersion
	c.PKIMounts = mounts.Secret.PathsOfType("pki")
	c.mounts = append(slices.Collect(maps.Keys(mounts.Secret)), c.AuthPath+"/")
	return c
}

// Lock is the record that serializes changes to the fleet by different operators.
type Lock struct {
	Revision  int64
	BusyUntil string `json:"busy_until"`    // empty if the lock is free
	Digest    string `json:"join_document"` // SHA-256 digest of the current join document

	// RecordsLoginKeys is false if the plugin is too old for a current omen-agent. It is not part of the lock,
	// but comes with the same response.
	RecordsLoginKeys bool `json:"records_login_keys"`
}

func (c *Client) fleetPath() string { return c.AuthPath + "/fleet" }

// FleetLock reads the fleet lock. It returns nil for a plugin older than v0.2.0, which does not
// have that endpoint. "omen init" reads the lock before it upgrades such a plugin, and with it its stored data.
func (c *Client) FleetLock() *Lock {
	child := c.Child()
	lock := Get[*Lock](child, c.fleetPath())
	if !isNotFound(child.Err(), msgUnsupportedPath) {
		c.Fail(child.Err())
	}
	return lock
}

// Fleet is the current join document, together with the lock revision at which it was read.
type Fleet struct {
	Lock
	joindoc.Document
}

// Mounts returns the PKI mounts that the join document names.
func (f Fleet) Mounts() []string {
	return slices.Compact([]string{f.PKI.Path, cmp.Or(f.KeylimeClients, &f.PKI).Path})
}

// Fleet reads the current join document. The result has an empty Digest if no document is published
// or the document was withdrawn.
func (c *Client) Fleet() Fleet {
	lock := cmp.Or(c.FleetLock(), new(Lock))
	if lock.Digest != "" {
		if document := c.Document(lock.Digest); document != nil {
			return Fleet{*lock, *document}
		}
	}
	return Fleet{RecordsLoginKeys: lock.RecordsLoginKeys}
}

// Document reads the join document with the given digest. It returns nil if OpenBao does not store
// it.
func (c *Client) Document(digest string) *joindoc.Document {
	stored := Get[*struct{ Document string }](c, c.AuthPath+"/join-document/"+digest)
	if stored == nil {
		return nil
	}
	if joindoc.Digest([]byte(stored.Document)) != digest {
		c.Failf("", "the content of join document %s does not match its SHA-256", digest)
		return nil
	}
	document, err := joindoc.Parse([]byte(stored.Document))
	c.Fail(err)
	if err != nil {
		return nil
	}
	return document
}

// Config is the configuration of the auth method.
type Config struct {
	Audiences     []string
	BuiltinRoots  bool   `json:"builtin_roots"`
	HardwareRoots string `json:"hardware_roots"`
	FirmwareRoots string `json:"firmware_roots"`
	VirtualRoots  string `json:"virtual_roots"`
	Changed       Time
}

// Config reads the configuration of the auth method.
func (c *Client) Config() Config { return Get[Config](c, c.AuthPath+"/config") }

// LoginRole is a role of the auth method, as opposed to a PKI role.
type LoginRole struct {
	EnrolmentMethod string `json:"way_in"` // empty if the role does not exist
	Baselines       []string
	EKClasses       []string `json:"ek_classes"`
	Policies        []string `json:"token_policies"`
	NoDefaultPolicy bool     `json:"token_no_default_policy"`

	HostPolicy bool `json:"host_policy"`
	Changed    Time

	PCRValues      bootpolicy.Mode `json:"pcr_values"`
	SecureBoot     bootpolicy.Mode `json:"secure_boot"`
	SecureBootKeys bootpolicy.Mode `json:"secure_boot_keys"`
	BootComponents bootpolicy.Mode `json:"boot_components"`

	// Limits on the lifetime of a token, in seconds. Zero means no limit.
	TokenTTL            int64 `json:"token_ttl"`
	TokenMaxTTL         int64 `json:"token_max_ttl"`
	TokenExplicitMaxTTL int64 `json:"token_explicit_max_ttl"`
}

// EnforcesBoot reports whether the role enforces any boot check.
func (r LoginRole) EnforcesBoot() bool {
	return slices.Contains([]bootpolicy.Mode{r.PCRValues, r.SecureBoot, r.SecureBootKeys, r.BootComponents}, bootpolicy.Enforce)
}

// Time is a timestamp in a response from the plugin, which sends "" for an unknown time.
type Time struct{ time.Time }

// UnmarshalJSON implements json.Unmarshaler.
func (t *Time) UnmarshalJSON(text []byte) error {
	if string(text) == `""` {
		return nil
	}
	return t.Time.UnmarshalJSON(text)
}

// LoginRole reads a role of the auth method.
func (c *Client) LoginRole(name string) LoginRole { return Get[LoginRole](c, c.AuthPath+"/role/"+name) }

// RolePolicies reads the policies that a login role grants to all of its hosts.
func (c *Client) RolePolicies(name string) []string {
	role := c.LoginRole(name)
	if role.EnrolmentMethod == "" || role.NoDefaultPolicy {
		return role.Policies
	}
	return append(role.Policies, "default")
}

// Documents reads all join documents, including earlier versions and drafts. It skips
// documents that it cannot parse, because the auth method stores any JSON object.
func (c *Client) Documents() []*joindoc.Document {
	documents := ParallelMap(c.ListKeys(c.AuthPath+"/join-document"), func(digest string) *joindoc.Document {
		stored := Get[struct{ Document string }](c, c.AuthPath+"/join-document/"+digest)
		document, err := joindoc.Parse([]byte(stored.Document))
		if err != nil {
			return nil
		}
		return document
	})
	return withoutNil(documents)
}

// RequireFleet reads the current join document. It records an error if OpenBao has no join
// document.
func (c *Client) RequireFleet() Fleet {
	f := c.Fleet()
	if f.Digest == "" {
		c.Failf(`run "omen init" to create it`, "OpenBao has no join document")
	}
	return f
}
