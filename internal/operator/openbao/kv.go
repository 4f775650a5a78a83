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

// ValueExists reports whether a secret below kv/ has a current value, without reading the value. A
// secret without keys has no value.
func (c *Client) ValueExists(path string) bool {
	keys, _ := c.Read("kv/subkeys/" + path)["subkeys"].(Fields)
	return len(keys) > 0
}
