// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
)

// A formerComponent is a Keylime component that has left the configuration while others remain. All
// components share one certificate set, so it is removed by the next installation of that set.
type formerComponent struct {
	name     string
	profiles []keylime.Profile // their services must be stopped
	files    []string          // names of the files that omen-agent may have installed for it
	// isReplaced marks a pull agent whose drop-in goes to a push agent. It runs until the push agent
	// starts, but only a rollback makes it read its files again.
	isReplaced bool
}

// A componentRemoval uninstalls one former component.
type componentRemoval struct {
	component string
	files     []string
	settings  []keylime.Change
}

// planRemovals returns the removals that are known to be safe. A former component never blocks a
// renewal. If it has to stay, the next installation tries again.
func planRemovals(ctx context.Context, hs *hostState) (removals []componentRemoval) {
	if hs.needsAdoption || !hs.current.managed {
		return nil // the files are the operator's
	}
	formers := findFormerComponents(hs)
	for _, former := range formers {
		removal, err := former.planRemoval(ctx, hs, formers)
		if err != nil {
			hs.config.Log.Warn("keeping the files of a Keylime component that is no longer configured", "component", former.name, "cause", err)
			continue
		}
		removals = append(removals, removal)
	}
	return removals
}

// findFormerComponents reads the managed drop-ins that no member needs.
func findFormerComponents(hs *hostState) (formers []formerComponent) {
	pushAgent := findMember(hs.members, keylime.PushAgent)
	for _, component := range configuredComponents(hs) {
		isPushAgent := pushAgent != nil && pushAgent.profile.Component == component
		if hasDropIn(hs.dropIns, component) && !isPushAgent {
			continue
		}
		dropIn, err := readDropIn(hs.parent, component)
		if err != nil {
			hs.config.Log.Warn("cannot read the settings of a Keylime component that is no longer configured", "component", component, "error", err)
		}
		if dropIn == nil || !keylime.IsManaged(dropIn.Content) {
			continue
		}
		former := formerComponent{name: component, files: filesOfDropIn(string(dropIn.Content))}
		switch {
		case !isPushAgent:
			former.profiles = slices.DeleteFunc(keylime.Profiles(), func(p keylime.Profile) bool { return p.Component != component })
		case slices.Contains(former.files, keylime.RootFile): // the push agent's own drop-in
			continue
		default:
			former.isReplaced = true
		}
		formers = append(formers, former)
	}
	return formers
}

// filesOfDropIn returns the files that belong only to the component of a managed drop-in.
func filesOfDropIn(content string) (files []string) {
	for line := range strings.Lines(content) {
		key, value, _ := strings.Cut(line, " = ")
		switch key {
		case "server_cert", "client_cert":
			name := strings.TrimSuffix(fileOfSetting(value), ".crt")
			files = append(files, name+".crt", name+".key", name+fileset.SealedSuffix)
		case "verifier_tls_ca_cert":
			files = append(files, keylime.RootFile)
		}
	}
	return files
}

func fileOfSetting(value string) string { return path.Base(strings.Trim(value, "[]\"' \n")) }

func (f formerComponent) planRemoval(ctx context.Context, hs *hostState, formers []formerComponent) (removal componentRemoval, err error) {
	for _, profile := range f.profiles {
		if err := checkFormerService(ctx, hs, profile); err != nil {
			return removal, err
		}
	}
	if err := checkUnreferenced(hs, f.files, formers); err != nil {
		return removal, err
	}
	removal = componentRemoval{component: f.name, files: f.files}
	if err := checkOriginalsStored(hs, f.files); err != nil {
		return removal, err
	}
	if f.isReplaced {
		return removal, nil
	}
	settings, err := prepareOriginalSettings(hs, f.name)
	removal.settings = []keylime.Change{settings}
	return removal, err
}

// checkFormerService returns an error unless the service of a profile is known to be stopped.
func checkFormerService(ctx context.Context, hs *hostState, profile keylime.Profile) error {
	if profile.Program == "" {
		return nil
	}
	svc, err := findService(ctx, hs.config, &member{profile: profile})
	if errors.Is(err, service.ErrNotFound) {
		return checkPortClosed(ctx, svc.address)
	}
	if err != nil {
		return err
	}
	defer svc.close()
	return checkServiceStopped(ctx, svc)
}

// checkServiceStopped also checks the port, because the service may run outside its usual unit.
func checkServiceStopped(ctx context.Context, svc *managedService) error {
	if err := svc.controller.Alive(ctx); !errors.Is(err, service.ErrNotRunning) {
		return fmt.Errorf("%s may still be running", svc.controller.Name())
	}
	return checkPortClosed(ctx, svc.address)
}

func checkPortClosed(ctx context.Context, address string) error {
	if address == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := probe.CheckListening(ctx, address); !errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("its service may still be listening on %s", address)
	}
	return nil
}

// checkUnreferenced returns an error if the settings of a remaining component will name one of files.
// That includes the components that omen-agent does not manage.
func checkUnreferenced(hs *hostState, files []string, formers []formerComponent) error {
	for _, profile := range keylime.Profiles() {
		if slices.ContainsFunc(formers, func(f formerComponent) bool { return f.name == profile.Component }) {
			continue
		}
		var environment []string
		if svc := serviceByProfile(hs.services, profile.Service); svc != nil {
			environment = svc.controller.Environment()
		}
		settings, err := profile.LoadPlanned(hs.config.Root, environment, dropInSettings(hs.dropIns, profile.Component))
		if err != nil {
			return err
		}
		for key, value := range settings {
			if file := fileOfSetting(value); slices.Contains(files, file) {
				return fmt.Errorf("%s in the settings of Keylime's %s names %s", key, profile.Component, file)
			}
		}
	}
	return nil
}

// checkOriginalsStored returns an error if an original file with one of the names could not be restored.
func checkOriginalsStored(hs *hostState, names []string) error {
	dir := copyOriginal(hs).Folder
	if dir == nil {
		return nil
	}
	stored, err := hs.loadGeneration(dir.Generation)
	if err != nil {
		return err
	}
	for _, recorded := range dir.Files {
		file, _ := fileset.Find(stored.files, recorded.Name)
		if slices.Contains(names, recorded.Name) && len(file.Content) == 0 {
			return fmt.Errorf("the stored copy of the original %s is lost", recorded.Name)
		}
	}
	return nil
}

// withoutRemoved returns files without those of the removed components.
func withoutRemoved(files []safefs.File, removals []componentRemoval) []safefs.File {
	files = slices.Clone(files)
	for _, removal := range removals {
		files = slices.DeleteFunc(files, func(file safefs.File) bool { return slices.Contains(removal.files, file.Name) })
	}
	return files
}

// restrictPreviousFiles leaves the component's files in the previous generation only to root. A rollback
// needs them, and restores their owners from the manifest. The next installation deletes them.
func (r componentRemoval) restrictPreviousFiles(hs *hostState) error {
	previous := hs.lastVerified
	if !previous.managed {
		return nil
	}
	var errs []error
	for _, name := range r.files {
		dir := path.Join(hs.config.StateDir, hs.config.Set.Name, generation.NameOf(previous.number))
		if fileset.IsSealed(previous.files, name) {
			dir = hs.store.PlainPath(previous.number, "")
		}
		err := restrictToRoot(hs.config, dir, name)
		errs = append(errs, safefs.IgnoreNotExist(err))
	}
	return errors.Join(errs...)
}

func restrictToRoot(cfg installerConfig, dirPath, name string) error {
	dir, err := safefs.Open(cfg.Root, dirPath)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.ChownFile(name, 0o400, 0, 0)
}
