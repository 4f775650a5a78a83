// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// KeepsInMemory returns why the unsealed key of an item cannot be kept in memory, or nil if it can:
// see [Installer.InMemory]. AppArmor may also confine the service to other folders.
func (i *Installer) KeepsInMemory(ctx context.Context, item Item) error {
	hs := newHostState(i)
	defer hs.close()
	profile, ok := profileOf(item)
	if err := i.InMemory(); err != nil || !ok {
		return err
	}
	if hs.findServices(ctx, []*member{{item: item, profile: profile}}); len(hs.services) == 0 {
		return nil // the installation reports a missing service
	}
	appArmorProfile := service.Profile(ctx, hs.services[0].controller)
	if appArmorProfile == "" {
		return nil
	}
	dir, err := generation.RunFolder(hs.config.Root, hs.config.Set.Name)
	if err != nil {
		return err
	}
	defer dir.Close()
	return service.CheckProfile(hs.config.Root, account.Account{Name: "root"}, appArmorProfile, path.Join(DefaultRunDir, hs.config.Set.Name))
}

// InMemory returns [ErrNotMemory] unless the folder above [DefaultRunDir] is in memory.
func (i *Installer) InMemory() error { return generation.InMemory(i.config().Root) }

// checkNoReloadRunning refuses to touch a set while its reload command runs: that may read the files at any time.
func checkNoReloadRunning(ctx context.Context, cfg installerConfig, items []Item) error {
	for _, item := range items {
		reload := service.Reload{Command: item.Service.Reload}
		if err := reload.Await(ctx, cfg.Root, 0); err != nil {
			return errhint.Errorf("wait until it has ended; omen-agent status shows it", "certificate %s: %w: %w", item.Name, ErrReloading, err)
		}
		_ = reload.Outcome(ctx, cfg.Root) // clears the result of an earlier run, which no longer matters
	}
	return nil
}

// checkNewGeneration refuses a generation with nothing new, or with a key that Keylime's agent cannot use.
func checkNewGeneration(ctx context.Context, hs *hostState) error {
	if !slices.ContainsFunc(hs.members, func(m *member) bool { return m.newPair != nil || m.profile.RootOnly }) {
		return errors.New("nothing to install: no item has a certificate")
	}
	if agent := findMember(hs.members, keylime.Agent); agent != nil && getsFirstECKey(hs, agent) {
		if err := checkAgentVersion(ctx, hs.config, agent); err != nil {
			return err
		}
		warnIfEnablingMTLS(ctx, hs, agent)
	}
	return nil
}

// checkRestarts refuses a change that would leave a service stopped: a failed start costs a unit of
// Keylime 120 seconds, and its verifier gives an agent up after 62. It returns the services that need
// a restart which the administrator forbids. These keep running.
func checkRestarts(ctx context.Context, hs *hostState, c *change) (map[*managedService]error, error) {
	blocked := map[*managedService]error{}
	if !c.next.managed {
		return blocked, nil
	}
	for _, svc := range c.activeServices(hs) {
		err := svc.controller.Startable(ctx, requiredPaths(hs.config.Set, c, svc))
		if _, forbidden := errors.AsType[service.HeldError](err); err != nil && (!forbidden || !svc.isGeneral()) {
			return nil, notRestartedError(svc, err)
		}
		if err != nil && (svc.action != ActReload || !service.Reloads(ctx, svc.controller, svc.reload)) {
			blocked[svc] = err
		}
	}
	// A registrar on this host restarts first. A stopped agent, as at boot, needs its files at once.
	agent := serviceByProfile(c.toRestart, keylime.Agent)
	if agent != nil && (agent.before.wasRunning() || hs.mustStart(agent)) && serviceByProfile(c.toRestart, keylime.Registrar) == nil {
		return blocked, awaitRegistrar(ctx, hs, c, agent)
	}
	return blocked, nil
}

func notRestartedError(svc *managedService, err error) error {
	return fmt.Errorf("%s is not restarted: %w", svc.controller.Name(), err)
}

// requiredPaths returns the paths that the sandbox of a service must not hide.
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

// checkReadable reads the new files as the user of each service, before the first one is stopped.
func checkReadable(ctx context.Context, hs *hostState, c *change) error {
	if !c.next.managed {
		return nil
	}
	for _, svc := range c.activeServices(hs) {
		if !svc.isGeneral() { // the configuration of other programs is not known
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

// checkMemberFiles reads a member's files the way its service will, and compares them with the generation.
func checkMemberFiles(ctx context.Context, hs *hostState, next snapshot, m *member) error {
	if m.service.usesCredentials {
		return nil // systemd reads them, as root
	}
	if controller := m.service.controller; m.item.KnownReader && service.HasDynamicUser(controller) && service.PreparesAsRoot(ctx, controller) {
		return nil // no file can belong to that user, so the unit copies them as root
	}
	user, names := m.owner.user, []string{m.item.Name + ".key", m.item.Name + ".crt", m.profile.Bundle()}
	if m == hs.general && m.service.action != ActNone {
		user = m.service.controller.Account()
	}
	if m.item.Files.Alone {
		names = next.liveNames()
	}
	for _, name := range names {
		if installed, ok := fileset.Find(next.files, name); ok {
			filePath := path.Join(hs.config.Set.Folder, name)
			if content, err := readAs(hs.config, user, filePath, keypair.MaxFile); err != nil || !bytes.Equal(content, installed.Content) {
				return cmp.Or(err, fmt.Errorf("%s is not what was installed", filePath))
			}
		}
	}
	if m.newPair == nil { // a new certificate has been judged
		if err := validateStoredPair(next, m.item.Name, m.profile, time.Now()); err != nil {
			return err
		}
	}
	return checkAppArmor(ctx, hs.config, next, m, user)
}

func readAs(cfg installerConfig, user account.Account, name string, limit int64) ([]byte, error) {
	content, err := service.ReadAs(cfg.Root, user, name, limit)
	if err != nil {
		err = errhint.Errorf(termsafe.Command("namei", "-l", name)+" shows which folder or file is closed to that user", "%w: %w", ErrUnreadable, err)
	}
	return content, err
}

// checkAppArmor returns an error if AppArmor denies a service every file that holds its key.
func checkAppArmor(ctx context.Context, cfg installerConfig, next snapshot, m *member, user account.Account) error {
	if len(m.service.reload.Command) > 0 {
		return nil // the reload command may hand the files over
	}
	key, _ := fileset.Find(next.files, m.item.Name+".key")
	formats, _ := fileset.KeyForms(cfg.Root, next.files, key) // those that can be made
	appArmorProfile := service.Profile(ctx, m.service.controller)
	var denied *service.DeniedError
	for _, file := range append(formats, key) {
		filePath := path.Join(cfg.Set.Folder, file.Name)
		if fileset.IsLaid(next.files, file.Name) && !errors.As(service.CheckProfile(cfg.Root, user, appArmorProfile, filePath), &denied) {
			return nil // checkMemberFiles has covered other errors
		}
	}
	const allowHint = "allow it in /etc/apparmor.d/local/ and load the profile again: systemctl reload apparmor"
	if m.item.Sealed != nil {
		return errhint.Errorf(`key = "file" in its [[certificate]], or `+allowHint, "%w: %w, which lies in memory, below %s, since it is sealed", ErrUnreadable, denied, DefaultRunDir)
	}
	return errhint.Errorf("name a folder that the profile allows in [certificate.files], or "+allowHint, "%w: %w", ErrUnreadable, denied)
}
