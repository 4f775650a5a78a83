// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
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
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// Node is one server of the cluster.
type Node struct {
	APIAddress     string `json:"api_address"` // api_addr, which may point to a load balancer
	ClusterAddress string `json:"cluster_address"`
	Active         bool   `json:"active_node"`

	Address          string `json:"-"` // address that reaches this particular node
	PluginDir        string `json:"-"` // the node's plugin_directory
	ForwardsRequests bool   `json:"-"` // the node forwards all requests to the active node
	ConnectErr       error  `json:"-"` // why the node cannot be queried, or nil

	client *Client
}

// PlainHTTP reports whether the node's address does not use TLS, as with OpenBao's Helm chart.
func (n *Node) PlainHTTP() bool { return strings.HasPrefix(n.Address, "http://") }

// IsLocal reports whether the node's address belongs to this machine.
func (n *Node) IsLocal() bool {
	u, err := url.Parse(n.Address)
	if err != nil {
		return false
	}
	ips, _ := net.DefaultResolver.LookupNetIP(n.client.ctx, "ip", u.Hostname()) // an unresolvable name is not local
	return slices.ContainsFunc(ips, dial.IsLocal)
}

// Nodes lists the servers of one cluster in the order in which to work on them: standbys first, and
// the active node last.
type Nodes []*Node

// Nodes discovers the servers of the cluster. It queries them concurrently, because a node behind a
// firewall takes a long time to fail.
func (c *Client) Nodes() Nodes {
	nodes := Nodes(withoutNil(Get[struct{ Nodes Nodes }](c.WithNamespace(""), "sys/ha-status").Nodes))
	if len(nodes) == 0 {
		c.Failf("", "OpenBao at %s does not list its nodes (sys/ha-status)", c.Address)
	}
	nodes.findAddresses()
	nodes = ParallelMap(nodes, c.inspectNode)
	return append(nodes.Filter(func(n *Node) bool { return !n.Active }), nodes.Filter(func(n *Node) bool { return n.Active })...)
}

// findAddresses sets the individual address of each node. Nodes behind a load balancer share one
// api_addr, so their addresses are derived from cluster_addr.
func (nodes Nodes) findAddresses() {
	useCount := map[string]int{}
	for _, n := range nodes {
		n.APIAddress = termsafe.Line(n.APIAddress)
		n.Address = n.APIAddress
		useCount[n.APIAddress]++
	}
	for _, n := range nodes {
		switch derived := clientAddress(n.ClusterAddress); {
		case useCount[n.APIAddress] == 1:
		case derived == "" || useCount[derived] > 0:
			n.ConnectErr = errors.New("other nodes have the same api_addr and cluster_addr")
		default:
			n.Address = derived
			useCount[derived]++
		}
	}
}

// clientAddress derives a node's API address from its cluster_addr, whose port is by default one
// higher than the API port.
func clientAddress(cluster string) string {
	if u, err := url.Parse(termsafe.Line(cluster)); err == nil {
		if port, err := strconv.Atoi(u.Port()); err == nil {
			return "https://" + net.JoinHostPort(u.Hostname(), strconv.Itoa(port-1))
		}
	}
	return ""
}

// inspectNode reads the configuration of a node. If the node is unreachable, it uses the
// configuration of the server at BAO_ADDR instead.
func (c *Client) inspectNode(n *Node) *Node {
	if n.ConnectErr == nil {
		n.connect(c, "")
	}
	if u, err := url.Parse(n.APIAddress); err == nil && n.Address != n.APIAddress && errors.As(n.ConnectErr, new(x509.HostnameError)) {
		n.connect(c, u.Hostname()) // use api_addr's name: the certificate may have no other
	}
	if n.ConnectErr != nil {
		n.client = c
	}
	root := n.client.Child().WithNamespace("")
	config := root.Read("sys/config/state/sanitized")
	c.WithErrorPrefix("check the node " + n.Address).Fail(root.Err())
	n.PluginDir, _ = config["plugin_directory"].(string)
	n.ForwardsRequests = !n.Active && config["disable_standby_reads"] == true
	return n
}

func (n *Node) connect(c *Client, serverName string) {
	n.client = c.Child().WithAddress(n.Address, serverName).WithAddressSource(AddressSource{Name: "the node's api_addr", Hint: "correct api_addr"})
	n.client.VerifiedChains()
	n.ConnectErr = n.client.Err()
}

// Filter returns the nodes for which match returns true. It calls match concurrently.
func (nodes Nodes) Filter(match func(*Node) bool) (matching Nodes) {
	for i, ok := range ParallelMap(nodes, match) {
		if ok {
			matching = append(matching, nodes[i])
		}
	}
	return matching
}

// MissingPlugin waits up to timeout for the nodes to run the plugin of an auth method, and returns
// the nodes that do not. The plugin must have the given digest, unless digest is empty. It returns an
// error instead if the token may not read the mount.
func (nodes Nodes) MissingPlugin(auth, digest string, timeout time.Duration) (missing Nodes, err error) {
	deadline := time.Now().Add(timeout)
	errs := ParallelMap(nodes, func(n *Node) error { return n.awaitPlugin(auth, digest, deadline) })
	for i, err := range errs {
		if IsDenied(err) {
			return nil, err
		}
		if err != nil {
			missing = append(missing, nodes[i])
		}
	}
	return missing, nil
}

var errPluginNotRunning = errors.New("the plugin is not running")

func (n *Node) awaitPlugin(auth, digest string, deadline time.Time) error {
	if n.ForwardsRequests {
		return nil
	}
	for {
		client := n.client.Child()
		mount := Get[Mount](client, "sys/"+auth)
		if IsDenied(client.Err()) {
			return client.Err()
		}
		hasDigest := digest == "" || mount.RunningDigest == digest
		if hasDigest && n.client.RunsPlugin(auth, mount) {
			return nil
		}
		if time.Now().After(deadline) || !sleep.For(n.client.ctx, 100*time.Millisecond) {
			return errPluginNotRunning
		}
	}
}

// RunsPlugin reports whether the server runs the plugin of the auth method at auth. A plugin that is
// declared without sha256sum has no running digest, so RunsPlugin then asks the plugin itself.
func (c *Client) RunsPlugin(auth string, mount Mount) bool {
	if mount.RunningDigest == "" {
		return c.Child().Read(auth + "/fleet")["revision"] != nil
	}
	return mount.RunningDigest != "n/a"
}

// MissingBinary returns the nodes that cannot find the binary of a registered plugin. It skips the
// nodes in [Nodes.UncheckedNotes], because another node would respond for them.
func (nodes Nodes) MissingBinary(name, version string) Nodes {
	return nodes.Filter(func(n *Node) bool {
		if n.ConnectErr != nil || n.ForwardsRequests {
			return false
		}
		client := n.client.Child()
		client.CatalogEntry(name, version)
		return IsBinaryMissing(client.Err())
	})
}

// UncheckedNotes returns a note for each node that omen cannot check for the plugin.
func (nodes Nodes) UncheckedNotes() (notes []string) {
	for _, n := range nodes {
		if n.PlainHTTP() {
			notes = append(notes, n.Address+" was not checked, because omen does not send its token over plain HTTP. Make sure that the plugin is installed on that node, or the node will stop")
		} else if n.ConnectErr != nil {
			notes = append(notes, fmt.Sprintf("cannot check whether the node %s has the plugin: %v", n.Address, n.ConnectErr))
		} else if n.ForwardsRequests {
			notes = append(notes, n.Address+" forwards all requests (disable_standby_reads), so omen cannot check it. Make sure that the plugin is installed on that node")
		}
	}
	return notes
}

// String lists the addresses of the nodes. If there are several nodes, it marks the active one.
func (nodes Nodes) String() string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = cmp.Or(n.Address, "the OpenBao server") // a single node needs no api_addr
		if n.Active && len(nodes) > 1 {
			names[i] += " (active)"
		}
	}
	return strings.Join(names, ", ")
}

// RaftMembers reads the names of all members of the raft cluster, including members that are down.
func (c *Client) RaftMembers() (names []string) {
	type config struct{ Servers []Fields }
	for _, member := range Get[struct{ Config config }](c.WithNamespace(""), "sys/storage/raft/configuration").Config.Servers {
		names = append(names, fmt.Sprint(member["node_id"]))
	}
	if len(names) == 0 {
		c.Failf("", "OpenBao at %s does not list the members of its cluster (sys/storage/raft/configuration)", c.Address)
	}
	return names
}

// IsVault reports whether the server is HashiCorp Vault, based on a field that only Vault returns
// from sys/health.
func (c *Client) IsVault() bool {
	health := c.Child().WithNamespace("").get("read", "sys/health", url.Values{"standbyok": {"true"}, "perfstandbyok": {"true"}})
	return health.Data["enterprise"] != nil
}
