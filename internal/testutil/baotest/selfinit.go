// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// An InitGroup is an "initialize" block in OpenBao's configuration. The first node runs its
// requests in order when it starts for the first time.
type InitGroup struct {
	Name     string // must be unique in the configuration
	Requests []InitRequest
}

// An InitRequest is a write that OpenBao runs during self-initialization, with an internal root
// token.
type InitRequest struct {
	Name string // must be unique in its group
	Path string
	Data map[string]any // values are string, bool, int, []string or map[string]any
}

// adminGroup returns the requests that create a user with all capabilities. They also shorten the
// time until a new node becomes a voter.
func (c *Cluster) adminGroup() InitGroup {
	policy := "path \"*\" {\n  capabilities = [\"create\", \"read\", \"update\", \"patch\", \"delete\", \"list\", \"sudo\"]\n}\n"
	return InitGroup{"administrator", []InitRequest{
		{"policy", "sys/policies/acl/administrator", map[string]any{"policy": policy}},
		{"voters", "sys/storage/raft/autopilot/configuration", map[string]any{"server_stabilization_time": "1s"}},
		{"enable", "sys/auth/userpass", map[string]any{"type": "userpass"}},
		{"user", "auth/userpass/users/omen", map[string]any{"password": c.adminPassword, "token_policies": []string{"administrator"}}},
	}}
}

// render returns the group as HCL.
func (g InitGroup) render() string {
	var out strings.Builder
	fmt.Fprintf(&out, "initialize %q {\n", g.Name)
	for _, r := range g.Requests {
		fmt.Fprintf(&out, "  request %q {\n    operation = \"update\"\n    path = %q\n    data = %s\n  }\n",
			r.Name, r.Path, renderValue("      ", r.Data))
	}
	out.WriteString("}\n")
	return out.String()
}

func renderValue(indent string, value any) string {
	switch v := value.(type) {
	case string:
		return strconv.Quote(v)
	case []string:
		quoted := make([]string, len(v))
		for i, s := range v {
			quoted[i] = strconv.Quote(s)
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	case map[string]any:
		var out strings.Builder
		for _, key := range slices.Sorted(maps.Keys(v)) {
			fmt.Fprintf(&out, "%s%q = %s\n", indent, key, renderValue(indent+"  ", v[key]))
		}
		return "{\n" + out.String() + "}"
	default:
		return fmt.Sprint(v)
	}
}
