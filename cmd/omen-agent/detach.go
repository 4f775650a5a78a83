// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/system/truststore"
	"funlab.casa/omen/internal/util/termsafe"
)

type detachCommand struct{}

// Run prepares the host for the removal of the package. It does not need agent.toml, which may
// already have been deleted.
func (*detachCommand) Run(inv *invocation) error {
	setsErr := detachSets(inv)
	// Continue after an error, because the package is removed either way.
	rootsErr := removeSystemRoots(inv)
	hooksErr := programfiles.RemoveHooks("/")
	return errors.Join(setsErr, rootsErr, hooksErr)
}

// removeSystemRoots removes Omen's roots from the system trust store. Without omen-agent, nothing
// would remove them after a CA rotation.
func removeSystemRoots(inv *invocation) error {
	files, err := systemtrust.ClearDefault(inv.ctx, truststore.Store{Run: runWithInheritedEnv})
	for _, file := range files {
		termsafe.Fprintf(inv.stdout, "omen-agent: removed %s from the system trust store.\n", file)
	}
	if len(files) > 0 {
		termsafe.Fprintf(inv.stdout, "omen-agent: %s.\n", program.TrustChangeNote)
	}
	return err
}

// runWithInheritedEnv runs command with this process's environment. Java's trust store hook needs
// that environment to detect that dpkg is running.
func runWithInheritedEnv(ctx context.Context, command []string) error {
	if output, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w", command[0], termsafe.WithOutput(err, string(output)))
	}
	return nil
}

// detachSets converts the sealed keys of all certificate sets to regular files.
func detachSets(inv *invocation) error {
	sets, err := (&install.Installer{}).Sets()
	sets = addUnrecordedSets(sets, inv.cli.Config, install.DefaultStateDir)
	if len(sets) == 0 {
		return err
	}
	termsafe.Fprintf(inv.stdout, "omen-agent: the certificates and keys stay in place, but they will no longer be renewed.\n"+
		"omen-agent: to restore the original files, reinstall the package, and see \"Uninstall omen-agent from a host\" in the manual (uninstall.md).\n")
	errs := []error{err}
	for _, set := range sets {
		installer := &install.Installer{Set: set, Log: inv.log}
		if set != install.KeylimeSet {
			installer.CheckDirectory = func() error { return new(config.Config).CheckDirectory("/", set.Folder) }
		}
		links, err := installer.Detach()
		if err != nil && !errors.Is(err, install.ErrNotInstalled) {
			errs = append(errs, fmt.Errorf("%s: cannot write the keys to disk, so they will be lost at the next boot: %w", set.Folder, err))
		}
		for _, link := range links {
			termsafe.Fprintf(inv.stdout, "omen-agent: the key %s has not been unsealed, so services cannot start with it.\n", link)
		}
	}
	return errors.Join(errs...)
}

// addUnrecordedSets adds the sets in agent.toml whose store exists, but has lost the record of their directory.
func addUnrecordedSets(sets []install.Set, configPath, stateDir string) []install.Set {
	c, _ := config.LoadPartial(configPath) // the valid certificates count, whatever else is wrong
	for _, cert := range c.Certificates {
		set := install.KeylimeSet
		if cert.Profile == config.General {
			set = install.Set{Name: cert.Name, Folder: cert.Files.Folder}
		}
		isListed := slices.ContainsFunc(sets, func(listed install.Set) bool { return listed.Name == set.Name })
		if !isListed && statedir.MayExist(filepath.Join(stateDir, set.Name, generation.CurrentName)) {
			sets = append(sets, set)
		}
	}
	return sets
}
