// SPDX-License-Identifier: Apache-2.0

package openbao

// KV says what is mounted at kv/, where the secrets of hosts are.
type KV int

// What can be at kv/.
const (
	KVHidden KV = iota // the token may not see it
	KVMissing
	KVVersion1
	KVVersion2
)

// KV returns what is mounted at kv/.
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

// HasValue reports whether a secret below kv/ has a current value. It never reads the value. The
// answer is not known if the token may not ask.
func (c *Client) HasValue(path string) (has, known bool) {
	known = c.IfAllowed(func(c *Client) { has = c.ValueExists(path) })
	return has, known
}

// ValueExists is [Client.HasValue] for callers that treat a denied request as an error.
// A secret without keys has no value.
func (c *Client) ValueExists(path string) bool {
	keys, _ := c.Read("kv/subkeys/" + path)["subkeys"].(Fields)
	return len(keys) > 0
}
