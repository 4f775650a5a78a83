// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// changedBinary returns the binary of a catalog entry if its checksum differs from the registered
// one, and nil otherwise. A binary named with --plugin takes precedence over the installed one.
func (i *initializer) changedBinary(entry *openbao.CatalogEntry) *pluginBinary {
	if entry == nil {
		return nil
	}
	if path := i.setup.Program; path != "" && versionOf(path) == entry.Version {
		binary, err := readBinary(path)
		i.bao.To("read the plugin binary").Fail(err)
		if err != nil || binary.sha256 == entry.SHA256 {
			return nil
		}
		return &binary
	}
	changed, err := changedBinary(entry, i.server.Nodes)
	if err != nil {
		i.note("%s%v", checksumUnknown, err)
	}
	return changed
}

// repairChecksum registers the checksum of a changed binary, and returns the new entry.
//
// OpenBao accepts any checksum, and a wrong one would stop the plugin on a healthy node. So all
// nodes must first run the binary from a temporary entry.
func (i *initializer) repairChecksum(entry openbao.CatalogEntry, binary *pluginBinary) openbao.CatalogEntry {
	if entry.Declarative {
		i.bao.Failf(declaredHint, "%s has the SHA-256 %s, but the servers' configuration declares %s", binary.path, binary.sha256, entry.SHA256)
	}
	i.checkAllReachable()
	i.note("%s has changed since it was registered. Continue only if you know why, for example because a package replaced it", binary.path)
	previous := entry.SHA256
	entry.SHA256 = binary.sha256
	i.tryEntry(entry)
	i.addEntry(fmt.Sprintf("register the plugin %s again, as %s with the SHA-256 %s instead of %s",
		entry.Version, filepath.Base(entry.Command), entry.SHA256, previous), entry)
	return entry
}

// reload makes all nodes start the plugin again, and checks that they do.
func (i *initializer) reload(words string, p plugin) {
	reload := i.reloadChange()
	step := i.add(words)
	step.script = []string{reload.String()}
	step.then = func(bao *openbao.Client) error {
		if _, err := makeAll(bao, reload); err != nil {
			return explainChecksum(err)
		}
		return notInstalled(i.server.Nodes.Lacking(i.bao.Auth, p.SHA256, mountDelay), p)
	}
}

func (i *initializer) reloadChange() openbao.Change {
	return openbao.Write("sys/plugins/reload/backend", openbao.Fields{"plugin": i.kind, "scope": "global"})
}

// explainChecksum adds a hint to OpenBao's refusal to start a binary with another checksum.
func explainChecksum(err error) error {
	if err == nil || !strings.Contains(err.Error(), "checksums did not match") {
		return err
	}
	return errhint.Errorf("run omen init on the active node, or name a copy of the binary that is installed there: --plugin FILE",
		"the plugin binary on the active node has a different checksum: %w", err)
}

// trialName is the name of the temporary catalog entry.
func (i *initializer) trialName() string { return i.kind + trialSuffix }

// tryEntry checks that all nodes can start a binary, without touching the plugin that is in use.
// It needs an entry of its own, because mounts of one entry share the process that already runs.
func (i *initializer) tryEntry(entry openbao.CatalogEntry) {
	entry.Name = i.trialName()
	i.addEntry("register the binary under the temporary name "+entry.Name, entry)
	trial := i.tryMount(pluginOf(entry))
	mount := trial.then
	trial.then = func(bao *openbao.Client) error {
		err := mount(bao)
		if err == nil {
			return nil
		}
		cleanup := bao.With(context.WithoutCancel(bao.Context()))
		cleanup.Deregister(entry.Name, entry.Version)
		cleanupErr := cleanup.Err()
		return errors.Join(err, cleanupErr)
	}
	i.removeEntry("remove the temporary name", pluginOf(entry))
}

func (i *initializer) removeEntry(words string, p plugin) {
	step := i.add(words)
	step.script = []string{i.inRootNamespace(termsafe.Command("bao", "plugin", "deregister", "-version="+p.Version, "auth", p.Name))}
	step.then = func(bao *openbao.Client) error {
		bao.Deregister(p.Name, p.Version)
		return bao.Err()
	}
}

// deferRest ends a plan that only gets the plugin running. A node without the plugin reports the
// auth method as empty, so planning the other steps now would overwrite settings that exist.
// The last step plans them, and leaves them in [Plan.Rest].
func (i *initializer) deferRest() {
	i.deferred = true
	i.add("check that the rest of the setup is complete").then = func(bao *openbao.Client) error {
		rest, _ := Init(bao, i.setup)
		if err := rest.Err(); err != nil {
			return fmt.Errorf("the plugin is repaired, but: %w", err)
		}
		if rest.deferred { // a node has lost the plugin again
			return errhint.Errorf("run omen init again", "the plugin is repaired, but the setup is not complete")
		}
		if len(rest.Steps) > 0 {
			i.Rest = rest
		}
		return nil
	}
}
