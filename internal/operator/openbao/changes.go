// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"path"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/restoregap"
)

// Changes is what the plugin tells a backup about its fleet.
type Changes struct {
	Marker       string
	HasFleetFile bool `json:"has_fleet_file"`
}

// Changes returns the zero value while the plugin is not loaded, or does not have that path yet.
func (c *Client) Changes() Changes {
	child := c.Child()
	changes := Get[Changes](child, c.AuthPath+"/changes")
	if !isNotFound(child.Err(), msgUnsupportedPath) && !IsPluginNotLoaded(child.Err()) {
		c.Fail(child.Err())
	}
	return changes
}

// isLastingChange reports whether a write outside the auth method belongs into a backup.
func (c *Client) isLastingChange(written string) bool {
	for _, prefix := range []string{cmp.Or(c.AuthPath, DefaultAuthPath) + "/", "auth/token/", "identity/lookup/", "sys/capabilities", "sys/unseal"} {
		if strings.HasPrefix(written, prefix) {
			return false
		}
	}
	return true
}

// RequestBackup tells the plugin if the client has changed anything outside the auth method. It also does so after
// an error or an interruption. If it fails, the nightly backup saves the change.
func (c *Client) RequestBackup() {
	if c.hasChanged == nil || !c.hasChanged.Swap(false) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.ctx), 5*time.Second)
	defer cancel()
	fleet := c.WithContext(ctx)
	if fleet.AuthPath == "" {
		fleet.FindMounts()
	}
	fleet.Apply(Write(fleet.AuthPath+"/changes", nil))
}

// RecordRestore stores the time that a restore has undone. It returns false if the plugin is too old for that.
func (c *Client) RecordRestore(gap restoregap.Gap) bool {
	child := c.Child()
	child.Apply(Write(c.AuthPath+"/restores", Fields{"from": gap.From, "to": gap.To}))
	if isNotFound(child.Err(), msgUnsupportedPath) {
		return false
	}
	c.Fail(child.Err())
	return true
}

// A FleetFile is the file of the fleet's last apply.
type FleetFile struct {
	Content []byte
	By      string
	At      time.Time
}

// FleetFile returns nil if no apply has stored a file.
func (c *Client) FleetFile() *FleetFile { return Get[*FleetFile](c, c.AuthPath+"/fleet-file") }

// StoreFleetFile replaces the stored file.
func (c *Client) StoreFleetFile(content []byte) {
	c.Apply(Write(c.AuthPath+"/fleet-file", Fields{"content": content}))
}

// Fleets returns a client for each namespace that has an auth method which the token may see.
func (c *Client) Fleets() (fleets []*Client) {
	root := c.WithNamespace("")
	for _, namespace := range slices.AppendSeq([]string{""}, root.Namespaces()) {
		fleet := root.Child().WithNamespace(namespace).FindMounts()
		if errors.Is(fleet.Err(), ErrNoAuthMethod) {
			continue
		}
		c.Fail(fleet.Err())
		fleets = append(fleets, fleet)
	}
	return fleets
}

// Namespaces yields the full names of all namespaces below the client's. Only the first list must be allowed.
func (c *Client) Namespaces() iter.Seq[string] {
	return func(yield func(string) bool) {
		pending := c.innerNamespaces()
		for len(pending) > 0 && yield(pending[0]) {
			name := pending[0]
			pending = pending[1:]
			c.WithNamespace(name).IfAllowed(func(inner *Client) { pending = append(pending, inner.innerNamespaces()...) })
		}
	}
}

func (c *Client) innerNamespaces() (names []string) {
	for _, name := range c.ListKeys("sys/namespaces") {
		names = append(names, path.Join(c.Namespace, name))
	}
	return names
}
