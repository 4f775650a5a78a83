// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/pluginbinary"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// findChangedBinary returns the binary of a catalog entry if its checksum differs from the
// registered one, and nil otherwise. A binary named with --plugin takes precedence over the
// installed binary.
func (i *initializer) findChangedBinary(entry *openbao.CatalogEntry) *pluginbinary.Binary {
	if entry == nil {
		return nil
	}
	if path := i.opts.PluginPath; path != "" && entry.SHA256 != "" && versionFromPath(path) == entry.Version {
		binary, err := pluginbinary.Read(path)
		i.Bao.WithErrorPrefix("read the plugin binary").Fail(err)
		if err != nil || binary.SHA256 == entry.SHA256 {
			return nil
		}
		return &binary
	}
	changed, err := pluginbinary.DetectChange(entry, i.server.Nodes)
	if err != nil {
		i.Notef("%s", pluginbinary.ChecksumUnknownNote(err))
	}
	return changed
}

// repairChecksum plans to register the checksum of a changed binary, and returns the new catalog
// entry. The plan first tests the binary on all nodes, using a temporary entry. This is necessary
// because OpenBao accepts any checksum, and a wrong one would stop the plugin on a healthy node.
func (i *initializer) repairChecksum(entry openbao.CatalogEntry, binary *pluginbinary.Binary) openbao.CatalogEntry {
	if entry.Declarative {
		i.Bao.Failf(pluginbinary.DeclaredHint, "%s has the SHA-256 %s, but the servers' configuration declares %s", binary.Path, binary.SHA256, entry.SHA256)
	}
	i.checkAllReachable()
	i.Notef("%s has changed since it was registered. Continue only if you know why, for example because a package replaced it", binary.Path)
	previous := entry.SHA256
	entry.SHA256 = binary.SHA256
	i.planTestEntry(entry)
	i.addCatalogEntry(fmt.Sprintf("register the plugin %s again, as %s with the SHA-256 %s instead of %s",
		entry.Version, filepath.Base(entry.Command), entry.SHA256, previous), entry)
	return entry
}

// planReload adds the step that restarts the plugin on all nodes and checks that it is running.
func (i *initializer) planReload(description string, p plugin) {
	reload := i.reloadChange()
	step := i.Add(description)
	step.Script = []string{reload.String()}
	step.Action = func(bao *openbao.Client) error {
		if _, err := plan.ApplyAll(bao, reload); err != nil {
			return addChecksumHint(err)
		}
		return i.awaitPlugin(i.Bao.AuthPath, p)
	}
}

func (i *initializer) reloadChange() openbao.Change {
	return openbao.Write("sys/plugins/reload/backend", openbao.Fields{"plugin": i.pluginName, "scope": "global"})
}

// addChecksumHint adds a hint to err if OpenBao refused to start a binary because of a checksum
// mismatch.
func addChecksumHint(err error) error {
	if err == nil || !strings.Contains(err.Error(), "checksums did not match") {
		return err
	}
	return errhint.Errorf(`run "omen init" on the active node, or pass a copy of that node's binary with --plugin FILE`,
		"the plugin binary on the active node has a different checksum: %w", err)
}

// testEntryName returns the name of the temporary catalog entry.
func (i *initializer) testEntryName() string { return i.pluginName + testMountSuffix }

// planTestEntry adds the steps that check whether all nodes can start a binary, without affecting
// the plugin in use. The check needs its own catalog entry, because all mounts of one entry share
// the running process.
func (i *initializer) planTestEntry(entry openbao.CatalogEntry) {
	entry.Name = i.testEntryName()
	i.addCatalogEntry("register the binary under the temporary name "+entry.Name, entry)
	mountStep := i.planTestMount(pluginFromEntry(entry))
	mount := mountStep.Action
	mountStep.Action = func(bao *openbao.Client) error {
		err := mount(bao)
		if err == nil {
			return nil
		}
		cleanup := bao.WithContext(context.WithoutCancel(bao.Context()))
		cleanup.Deregister(entry.Name, entry.Version)
		cleanupErr := cleanup.Err()
		return errors.Join(err, cleanupErr)
	}
	i.removeCatalogEntry("remove the temporary catalog entry", pluginFromEntry(entry))
}

func (i *initializer) removeCatalogEntry(description string, p plugin) {
	step := i.Add(description)
	step.Script = []string{i.inRootNamespace(termsafe.Command("bao", "plugin", "deregister", "-version="+p.Version, "auth", p.Name))}
	step.Action = func(bao *openbao.Client) error {
		bao.Deregister(p.Name, p.Version)
		return bao.Err()
	}
}

// deferRemainingSteps ends the plan once the plugin is running, and postpones planning the rest of
// the setup. A node without the plugin reports the auth method as empty, so a plan made now would
// overwrite existing settings. The final step plans the rest and stores it in [plan.Plan.FollowUp].
func (i *initializer) deferRemainingSteps() {
	if i.isPluginOnly {
		return
	}
	i.HasDeferredSteps = true
	i.Add("check that the rest of the setup is complete").Action = func(bao *openbao.Client) error {
		followUp, _ := Init(bao, i.opts)
		if err := followUp.Err(); err != nil {
			return fmt.Errorf("the plugin is repaired, but the rest of the setup failed: %w", err)
		}
		if followUp.HasDeferredSteps { // a node has lost the plugin again
			return errhint.Errorf(`run the same command again`, "the plugin is repaired, but the setup is not complete")
		}
		i.Problems = followUp.Problems
		if len(followUp.Steps) > 0 {
			i.FollowUp = followUp
		}
		return nil
	}
}
