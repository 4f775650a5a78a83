// SPDX-License-Identifier: Apache-2.0

package openbao

// KV is the state of the mount kv/, which holds the secrets of hosts.
type KV int

// The possible states of kv/.
const (
	KVHidden KV = iota // the token may not see the mount
	KVMissing
	KVVersion1
	KVVersion2
)

// KV returns the state of the mount kv/.
func (c *Client) KV() KV {
	kv := Get[struct{ Secret Mounts }](c, "sys/internal/ui/mounts").Secret["kv/"]
	switch {
	case kv.Type == "kv" && kv.Options.Version == "2":
		return KVVersion2
	case kv.Type == "kv":
		return KVVersion1
	case kv.Type == "" && !c.IfAllowed(func(c *Client) { c.Read("kv/config") }):
		return KVHidden
	}
	return KVMissing
}

// SecretState describes the latest version of a secret.
type SecretState struct {
	HasValue  bool // a secret without keys has no value
	IsDeleted bool // the version was deleted or destroyed, but earlier versions may remain
}

// SecretState returns the state of a secret below kv/, without reading its value.
func (c *Client) SecretState(path string) SecretState {
	version := Get[struct{ Subkeys, Metadata Fields }](c, "kv/subkeys/"+path)
	return SecretState{HasValue: len(version.Subkeys) > 0, IsDeleted: version.Subkeys == nil && version.Metadata != nil}
}
