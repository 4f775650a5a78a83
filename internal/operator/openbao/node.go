// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/dial"
	"funlab.casa/omen/internal/util/termsafe"
)

// Node is one server of the cluster.
type Node struct {
	Public  string `json:"api_address"` // where OpenBao sends clients
	Cluster string `json:"cluster_address"`
	Active  bool   `json:"active_node"`

	Address  string `json:"-"` // of this node alone
	Folder   string `json:"-"` // for plugins
	Forwards bool   `json:"-"` // it passes all requests to the active node
	Away     error  `json:"-"` // why it cannot be asked

	client *Client
}

// PlainHTTP reports whether the node's address has no TLS, as with OpenBao's Helm chart.
func (n *Node) PlainHTTP() bool { return strings.HasPrefix(n.Address, "http://") }

// IsLocal reports whether the node's address belongs to this machine.
func (n *Node) IsLocal() bool {
	u, err := url.Parse(n.Address)
	if err != nil {
		return false
	}
	ips, _ := net.DefaultResolver.LookupNetIP(n.client.ctx, "ip", u.Hostname()) // an unknown name is not local
	return slices.ContainsFunc(ips, dial.IsLocal)
}

// Nodes are servers of one cluster. The active one is last, as it is in all work on them.
type Nodes []*Node

// Nodes finds the servers of the cluster. It asks all at once: one behind a firewall takes long.
func (c *Client) Nodes() Nodes {
	nodes := Nodes(withoutNil(Get[struct{ Nodes Nodes }](c.In(""), "sys/ha-status").Nodes))
	if len(nodes) == 0 {
		c.Failf("", "OpenBao at %s does not list its nodes (sys/ha-status)", c.Address)
	}
	nodes.findAddresses()
	nodes = Each(nodes, c.inspectNode)
	return append(nodes.Where(func(n *Node) bool { return !n.Active }), nodes.Where(func(n *Node) bool { return n.Active })...)
}

// findAddresses gives each node its own address. Behind a load balancer, all have its api_addr.
func (nodes Nodes) findAddresses() {
	useCount := map[string]int{}
	for _, n := range nodes {
		n.Public = termsafe.Line(n.Public)
		n.Address = n.Public
		useCount[n.Public]++
	}
	for _, n := range nodes {
		switch derived := clientAddress(n.Cluster); {
		case useCount[n.Public] == 1:
		case derived == "" || useCount[derived] > 0:
			n.Away = errors.New("other nodes have the same api_addr and cluster_addr")
		default:
			n.Address = derived
			useCount[derived]++
		}
	}
}

// clientAddress derives the address for clients from cluster_addr, which has the next port
// unless the configuration names another.
func clientAddress(cluster string) string {
	if u, err := url.Parse(termsafe.Line(cluster)); err == nil {
		if port, err := strconv.Atoi(u.Port()); err == nil {
			return "https://" + net.JoinHostPort(u.Hostname(), strconv.Itoa(port-1))
		}
	}
	return ""
}

// inspectNode reads the configuration of a node. The server at BAO_ADDR answers for one that is away.
func (c *Client) inspectNode(n *Node) *Node {
	if n.Away == nil {
		n.connect(c, "")
	}
	if u, err := url.Parse(n.Public); err == nil && n.Address != n.Public && errors.As(n.Away, new(x509.HostnameError)) {
		n.connect(c, u.Hostname()) // its certificate may only name the load balancer
	}
	if n.Away != nil {
		n.client = c
	}
	root := n.client.Try().In("")
	config := root.Read("sys/config/state/sanitized")
	c.To("check the node " + n.Address).Fail(root.Err())
	n.Folder, _ = config["plugin_directory"].(string)
	n.Forwards = !n.Active && config["disable_standby_reads"] == true
	return n
}

func (n *Node) connect(c *Client, serverName string) {
	n.client = c.Try().At(n.Address, serverName).From(AddressSource{Name: "the node's api_addr", Change: "correct api_addr"})
	n.client.Served()
	n.Away = n.client.Err()
}

// Where returns the nodes that pass a test. The tests run at once.
func (nodes Nodes) Where(match func(*Node) bool) (matching Nodes) {
	for i, ok := range Each(nodes, match) {
		if ok {
			matching = append(matching, nodes[i])
		}
	}
	return matching
}

// Lacking returns the nodes that do not run the plugin of an auth method within some time. An
// empty digest accepts any version.
func (nodes Nodes) Lacking(auth, digest string, timeout time.Duration) Nodes {
	deadline := time.Now().Add(timeout)
	return nodes.Where(func(n *Node) bool {
		for !n.Forwards && !n.runsPlugin(auth, digest) {
			if time.Now().After(deadline) || !Sleep(n.client.ctx, 100*time.Millisecond) {
				return true
			}
		}
		return false
	})
}

func (n *Node) runsPlugin(auth, digest string) bool {
	running := Get[Mount](n.client.Try(), "sys/"+auth).RunningDigest
	return running != "" && running != "n/a" && (digest == "" || running == digest)
}

// Unchecked returns a note for each node that cannot be asked whether it has the plugin.
func (nodes Nodes) Unchecked() (notes []string) {
	for _, n := range nodes {
		if n.PlainHTTP() {
			notes = append(notes, n.Address+" is not checked, since omen sends no token by plain http: make sure that the plugin is installed there, or that node will stop")
		} else if n.Away != nil {
			notes = append(notes, fmt.Sprintf("cannot ask the node %s whether it has the plugin: %v", n.Address, n.Away))
		} else if n.Forwards {
			notes = append(notes, n.Address+" forwards all requests (disable_standby_reads): check yourself that the plugin is installed there")
		}
	}
	return notes
}

// String lists the addresses, and marks the active one among several.
func (nodes Nodes) String() string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		if names[i] = n.Address; n.Active && len(nodes) > 1 {
			names[i] += " (active)"
		}
	}
	return strings.Join(names, ", ")
}

// Members reads the names of all members of a raft cluster, including those that do not answer.
func (c *Client) Members() (names []string) {
	type config struct{ Servers []Fields }
	for _, member := range Get[struct{ Config config }](c.In(""), "sys/storage/raft/configuration").Config.Servers {
		names = append(names, fmt.Sprint(member["node_id"]))
	}
	if len(names) == 0 {
		c.Failf("", "OpenBao at %s does not list the members of its cluster (sys/storage/raft/configuration)", c.Address)
	}
	return names
}

// IsVault reports whether the server's health has a field that only HashiCorp Vault reports.
func (c *Client) IsVault() bool {
	health := c.Try().In("").get("read", "sys/health", url.Values{"standbyok": {"true"}, "perfstandbyok": {"true"}})
	return health.Data["enterprise"] != nil
}
