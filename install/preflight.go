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
	f := newFound(i)
	defer f.close()
	profile, valid := profileOf(item)
	if err := i.InMemory(); err != nil || !valid {
		return err
	}
	if f.findPrograms(ctx, []*member{{item: item, profile: profile}}); len(f.programs) == 0 {
		return nil // the installation reports a missing service
	}
	confined := service.Profile(ctx, f.programs[0].controller)
	if confined == "" {
		return nil
	}
	folder, err := generation.RunFolder(f.site.Root, f.site.Set.Name)
	if err != nil {
		return err
	}
	defer folder.Close()
	return service.CheckProfile(f.site.Root, account.Account{Name: "root"}, confined, path.Join(DefaultRunDir, f.site.Set.Name))
}

// InMemory returns [ErrNotMemory] unless the folder above [DefaultRunDir] is in memory.
func (i *Installer) InMemory() error { return generation.InMemory(i.site().Root) }

// checkIdle refuses to touch a set while its reload command runs: that may read the files at any time.
func checkIdle(ctx context.Context, s site, items []Item) error {
	for _, item := range items {
		how := service.Reload{Command: item.Service.Reload}
		if err := how.Await(ctx, s.Root, 0); err != nil {
			return errhint.Errorf("wait until it has ended; omen-agent status shows it", "certificate %s: %w: %w", item.Name, ErrReloading, err)
		}
		_ = how.Outcome(ctx, s.Root) // clears the result of an earlier run, which no longer matters
	}
	return nil
}

// checkNew refuses a generation with nothing new, or with a key that Keylime's agent cannot use.
func checkNew(ctx context.Context, f *found) error {
	if !slices.ContainsFunc(f.members, func(m *member) bool { return m.fresh != nil || m.profile.RootOnly }) {
		return errors.New("nothing to install: no item has a certificate")
	}
	if agent := memberOf(f.members, keylime.Agent); agent != nil && getsFirstECKey(f, agent) {
		if err := checkAgentVersion(ctx, f.site, agent); err != nil {
			return err
		}
		warnOfPlainAgent(ctx, f, agent)
	}
	return nil
}

// checkRestarts refuses a change that would leave a service stopped: a failed start costs a unit of
// Keylime 120 seconds, and its verifier gives an agent up after 62. It returns the services that need
// a restart which the administrator forbids. These keep running.
func checkRestarts(ctx context.Context, f *found, c *change) (map[*program]error, error) {
	held := map[*program]error{}
	if !c.next.ours {
		return held, nil
	}
	for _, p := range c.active(f) {
		err := p.controller.Startable(ctx, neededPaths(f.site.Set, c, p))
		if _, forbidden := errors.AsType[service.HeldError](err); err != nil && (!forbidden || !p.general()) {
			return nil, notRestarted(p, err)
		}
		if err != nil && (p.action != ActReload || !service.Reloads(ctx, p.controller, p.how)) {
			held[p] = err
		}
	}
	// A registrar on this host restarts first. A stopped agent, as at boot, needs its files at once.
	agent := programOf(c.restart, keylime.Agent)
	if agent != nil && (agent.before.ran() || f.mustStart(agent)) && programOf(c.restart, keylime.Registrar) == nil {
		return held, awaitRegistrar(ctx, f, c, agent)
	}
	return held, nil
}

func notRestarted(p *program, err error) error {
	return fmt.Errorf("%s is not restarted: %w", p.controller.Name(), err)
}

// neededPaths returns the paths that the sandbox of a service must not hide.
func neededPaths(set Set, c *change, p *program) []string {
	paths := []string{set.Folder, set.realFolder()}
	if !p.general() {
		paths = append(paths, settingsFile(c, p))
	}
	if slices.ContainsFunc(p.reads, func(m *member) bool { return m.item.Sealed != nil }) {
		paths = append(paths, path.Join(DefaultRunDir, set.Name))
	}
	return paths
}

// checkReadable reads the new files as the user of each service, before the first one is stopped.
func checkReadable(ctx context.Context, f *found, c *change) error {
	if !c.next.ours {
		return nil
	}
	for _, p := range c.active(f) {
		if !p.general() { // the configuration of other programs is not known
			if _, err := readAs(f.site, p.controller.Account(), settingsFile(c, p), maxSettings); err != nil {
				return notRestarted(p, err)
			}
		}
		for _, m := range p.reads {
			if err := checkFiles(ctx, f, c.next, m); err != nil {
				return notRestarted(p, m.wrap(err))
			}
		}
	}
	return nil
}

// checkFiles reads a member's files the way its service will, and compares them with the generation.
func checkFiles(ctx context.Context, f *found, next snapshot, m *member) error {
	if m.program.credentials {
		return nil // systemd reads them, as root
	}
	if c := m.program.controller; m.item.KnownReader && service.HasDynamicUser(c) && service.PreparesAsRoot(ctx, c) {
		return nil // no file can belong to that user, so the unit copies them as root
	}
	user, names := m.owner.user, []string{m.item.Name + ".key", m.item.Name + ".crt", m.profile.Bundle()}
	if m == f.general && m.program.action != ActNone {
		user = m.program.controller.Account()
	}
	if m.item.Files.Alone {
		names = next.names()
	}
	for _, name := range names {
		if installed, there := fileset.Find(next.files, name); there {
			where := path.Join(f.site.Set.Folder, name)
			if content, err := readAs(f.site, user, where, keypair.MaxFile); err != nil || !bytes.Equal(content, installed.Content) {
				return cmp.Or(err, fmt.Errorf("%s is not what was installed", where))
			}
		}
	}
	if m.fresh == nil { // a new certificate has been judged
		if err := judgeStoredPair(next, m.item.Name, m.profile, time.Now()); err != nil {
			return err
		}
	}
	return checkAppArmor(ctx, f.site, next, m, user)
}

func readAs(s site, user account.Account, name string, limit int64) ([]byte, error) {
	content, err := service.ReadAs(s.Root, user, name, limit)
	if err != nil {
		err = errhint.Errorf(termsafe.Command("namei", "-l", name)+" shows which folder or file is closed to that user", "%w: %w", ErrUnreadable, err)
	}
	return content, err
}

// checkAppArmor returns an error if AppArmor denies a service every file that holds its key.
func checkAppArmor(ctx context.Context, s site, next snapshot, m *member, user account.Account) error {
	if len(m.program.how.Command) > 0 {
		return nil // the reload command may hand the files over
	}
	key, _ := fileset.Find(next.files, m.item.Name+".key")
	forms, _ := fileset.KeyForms(s.Root, next.files, key) // those that can be made
	confined := service.Profile(ctx, m.program.controller)
	var denied *service.DeniedError
	for _, file := range append(forms, key) {
		where := path.Join(s.Set.Folder, file.Name)
		if fileset.IsLaid(next.files, file.Name) && !errors.As(service.CheckProfile(s.Root, user, confined, where), &denied) {
			return nil // checkFiles has covered other errors
		}
	}
	const allow = "allow it in /etc/apparmor.d/local/ and load the profile again: systemctl reload apparmor"
	if m.item.Sealed != nil {
		return errhint.Errorf(`key = "file" in its [[certificate]], or `+allow, "%w: %w, which lies in memory, below %s, since it is sealed", ErrUnreadable, denied, DefaultRunDir)
	}
	return errhint.Errorf("name a folder that the profile allows in [certificate.files], or "+allow, "%w: %w", ErrUnreadable, denied)
}
