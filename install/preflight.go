// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path"
	"slices"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// KeepsInMemory checks whether the item's unsealed key can be kept on the tmpfs, and returns an
// error if it cannot. It performs the check of [Installer.InMemory], and also checks that the
// service's AppArmor profile allows access to the key there.
func (i *Installer) KeepsInMemory(ctx context.Context, item Item) error {
	hs := newHostState(i)
	defer hs.close()
	profile, ok := profileOf(item)
	if err := i.InMemory(); err != nil {
		return err
	}
	if !ok {
		return nil
	}
	hs.findServices(ctx, []*member{{item: item, profile: profile}})
	if len(hs.services) == 0 {
		return nil // the installation reports a missing service
	}
	appArmorProfile := service.Profile(ctx, hs.services[0].controller)
	if appArmorProfile == "" {
		return nil
	}
	dir, err := generation.OpenRunDir(hs.config.Root, hs.config.Set.Name)
	if err != nil {
		return err
	}
	defer dir.Close()
	return service.CheckProfile(hs.config.Root, account.Account{Name: "root"}, appArmorProfile, path.Join(DefaultRunDir, hs.config.Set.Name))
}

// InMemory returns [ErrNotMemory] unless the parent of [DefaultRunDir] is on an in-memory file
// system.
func (i *Installer) InMemory() error { return generation.CheckTmpfs(i.config().Root) }

// checkNoReloadRunning returns ErrReloading if one of the certificate set's reload commands is
// still running. The set must not change then, because the command may read the files at any time.
func checkNoReloadRunning(ctx context.Context, cfg installerConfig, items []Item) error {
	for _, item := range items {
		reload := service.Reload{Command: item.Service.Reload}
		if err := reload.Await(ctx, cfg.Root, 0); err != nil {
			return errhint.Errorf(`wait for the reload command to finish. To see whether it is still running, run "omen-agent status"`, "certificate %s: %w: %w", item.Name, ErrReloading, err)
		}
		_ = reload.Outcome(ctx, cfg.Root) // discard the result of an earlier run
	}
	return nil
}

// checkNewGeneration returns an error if there is nothing new to install, or if the Keylime agent
// would get a key that it cannot use.
func checkNewGeneration(ctx context.Context, hs *hostState) error {
	if !slices.ContainsFunc(hs.members, func(m *member) bool { return m.newKeyPair != nil || m.profile.RootOnly }) {
		return errors.New("nothing to install: no item has a certificate")
	}
	if agent := findMember(hs.members, keylime.Agent); agent != nil && isFirstECKey(hs, agent) {
		if err := checkAgentVersion(ctx, hs.config, agent); err != nil {
			return err
		}
		warnIfEnablingMTLS(ctx, hs, agent)
	}
	return nil
}

// checkRestarts returns an error if the change would leave a service stopped. Detecting that in
// advance matters, because a Keylime unit takes 120 seconds to recover from a failed start, and the
// verifier gives up on an agent after 62 seconds.
//
// The returned map lists the services that need a restart, but whose unit the operator has
// configured to prevent one, or which another user could make act as root. Those services keep running.
func checkRestarts(ctx context.Context, hs *hostState, c *change) (map[*managedService]error, error) {
	blocked := map[*managedService]error{}
	for _, svc := range c.activeServices(hs) {
		if err := keylimeguard.PrepareStart(ctx, svc.controller); errors.Is(err, keylimeguard.ErrUnsafeStart) {
			blocked[svc] = err
		} else if err != nil {
			return nil, notRestartedError(svc, err)
		}
	}
	if !c.next.managed {
		return blocked, nil
	}
	for _, svc := range c.activeServices(hs) {
		if err := checkReloadCommand(svc); err != nil {
			return nil, err
		}
		err := svc.controller.Startable(ctx, requiredPaths(hs.config.Set, c, svc))
		if _, forbidden := errors.AsType[service.HeldError](err); err != nil && (!forbidden || !svc.isGeneral()) {
			return nil, notRestartedError(svc, err)
		}
		if err != nil && (svc.action != ActReload || !service.CanReload(ctx, svc.controller, svc.reload)) {
			blocked[svc] = err
		}
	}
	// Wait for the registrar only if the agent is running or must be started. A stopped agent, for
	// example at boot, needs its files immediately. A registrar that is part of this change is
	// restarted before the agent anyway.
	agent := serviceByProfile(c.toRestart, keylime.Agent)
	if agent != nil && (agent.initialState.wasRunning() || hs.mustStart(agent)) && serviceByProfile(c.toRestart, keylime.Registrar) == nil {
		return blocked, awaitRegistrar(ctx, hs, c, agent)
	}
	return blocked, nil
}

// checkReloadCommand returns an error if the service has a reload command that cannot be run.
func checkReloadCommand(svc *managedService) error {
	if len(svc.reload.Command) == 0 {
		return nil
	}
	if _, err := exec.LookPath(svc.reload.Command[0]); err != nil {
		return errhint.Errorf("restore the file and its execute permission, or correct reload in [certificate.service]", "the reload command is not executable: %w", err)
	}
	return nil
}

func notRestartedError(svc *managedService, err error) error {
	return fmt.Errorf("%s was not restarted: %w", svc.controller.Name(), err)
}

// requiredPaths returns the paths that must be visible inside the sandbox of a service.
func requiredPaths(set Set, c *change, svc *managedService) []string {
	paths := []string{set.Folder, set.liveDir()}
	if !svc.isGeneral() {
		paths = append(paths, settingsFile(c, svc))
	}
	if slices.ContainsFunc(svc.members, func(m *member) bool { return m.item.Sealed != nil }) {
		paths = append(paths, path.Join(DefaultRunDir, set.Name))
	}
	return paths
}

// checkReadable reads the new files as the user of each service. It runs before the first service
// is stopped.
func checkReadable(ctx context.Context, hs *hostState, c *change) error {
	if !c.next.managed {
		return nil
	}
	for _, svc := range c.activeServices(hs) {
		if !svc.isGeneral() { // the configuration file is known only for Keylime
			if _, err := readAs(hs.config, svc.controller.Account(), settingsFile(c, svc), maxConfigSize); err != nil {
				return notRestartedError(svc, err)
			}
		}
		for _, m := range svc.members {
			if err := checkMemberFiles(ctx, hs, c.next, m); err != nil {
				return notRestartedError(svc, m.wrapError(err))
			}
		}
	}
	return nil
}

// checkMemberFiles reads a member's files in the same way as its service will, and compares them
// with the generation.
func checkMemberFiles(ctx context.Context, hs *hostState, next snapshot, m *member) error {
	if m.service.usesCredentials {
		return nil // systemd reads the files as root and passes them to the service
	}
	if controller := m.service.controller; m.item.KnownReader && service.HasDynamicUser(controller) && service.PreparesAsRoot(ctx, controller) {
		// A dynamic user cannot own files, so the unit's ExecStartPre= copies them as root.
		return nil
	}
	user := m.owner.user
	names := []string{m.item.Name + ".key", m.item.Name + ".crt", m.profile.Bundle()}
	if m == hs.generalMember && m.service.action != ActNone {
		user = m.service.controller.Account()
	}
	if m.item.Files.Alone {
		names = next.liveNames()
	}
	for _, name := range names {
		if installed, ok := fileset.Find(next.files, name); ok {
			filePath := path.Join(hs.config.Set.Folder, name)
			content, err := readAs(hs.config, user, filePath, keypair.MaxFile)
			if err != nil {
				return err
			}
			if !bytes.Equal(content, installed.Content) {
				return fmt.Errorf("%s differs from the file that was installed", filePath)
			}
		}
	}
	if m.newKeyPair == nil { // carried over; new certificates were validated earlier
		if err := validateStoredKeyPair(next, m.item.Name, m.profile, time.Now()); err != nil {
			return err
		}
	}
	return checkAppArmor(ctx, hs.config, next, m, user)
}

func readAs(cfg installerConfig, user account.Account, name string, limit int64) ([]byte, error) {
	content, err := service.ReadAs(cfg.Root, user, name, limit)
	if err != nil {
		err = errhint.Errorf("to see which directory or file that user cannot access, run: "+termsafe.Command("namei", "-l", name), "%w: %w", ErrUnreadable, err)
	}
	return content, err
}

// checkAppArmor returns an error unless AppArmor lets the service read at least one of the files
// that contain its key.
func checkAppArmor(ctx context.Context, cfg installerConfig, next snapshot, m *member, user account.Account) error {
	if len(m.service.reload.Command) > 0 {
		return nil // the reload command may read the files on the service's behalf
	}
	key, _ := fileset.Find(next.files, m.item.Name+".key")
	formats, _ := fileset.DeriveKeyFiles(cfg.Root, next.files, key) // on error, check the files that were generated
	appArmorProfile := service.Profile(ctx, m.service.controller)
	var denied *service.DeniedError
	for _, file := range append(formats, key) {
		filePath := path.Join(cfg.Set.Folder, file.Name)
		if fileset.IsLive(next.files, file.Name) && !errors.As(service.CheckProfile(cfg.Root, user, appArmorProfile, filePath), &denied) {
			return nil // AppArmor does not deny this file; checkMemberFiles reports other errors
		}
	}
	const allowHint = `allow the path in /etc/apparmor.d/local/ and run "systemctl reload apparmor"`
	if m.item.Sealed != nil {
		return errhint.Errorf(`set key = "file" in its [[certificate]], or `+allowHint, "%w: %w; a TPM-sealed key is unsealed into memory under %s", ErrUnreadable, denied, DefaultRunDir)
	}
	return errhint.Errorf("set folder in [certificate.files] to a directory that the AppArmor profile allows, or "+allowHint, "%w: %w", ErrUnreadable, denied)
}
