// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/account"
)

// ErrUnsafeStart means that root would obey a file that another user can write if the service started.
var ErrUnsafeStart = errors.New("refusing to restart")

// CheckSafeStart returns [ErrUnsafeStart] if a restart of a Keylime agent, or of a Keylime server in one of
// Omen's container units, would be refused. It changes nothing, and assumes that missing pins can be written.
func CheckSafeStart(ctx context.Context, c Controller) error {
	start, err := DescribeKeylime(ctx, c)
	if err != nil {
		return err
	}
	if start.Agent != nil {
		start.Agent = new(start.Agent.WithPins())
	}
	return start.check(c.Name())
}

// PrepareStart pins a Keylime agent's settings, and returns [ErrUnsafeStart] if the service must not start.
// Every restart calls it. Call it beforehand to learn of a refusal before anything else changes.
func PrepareStart(ctx context.Context, c Controller) error {
	pinErr := PinKeylimeAgent(ctx, c) // matters only if the check fails
	start, err := DescribeKeylime(ctx, c)
	if err != nil {
		return err
	}
	if err := start.check(c.Name()); err != nil {
		return errors.Join(err, pinErr)
	}
	return nil
}

// KeylimeStart describes what root obeys when a service starts. It is zero for most services.
type KeylimeStart struct {
	Agent *keylimeguard.Agent // nil unless the service is a Keylime agent that starts as root

	isContainer bool   // whether the service runs from one of Omen's container units
	project     string // directory of its Compose project, if any
	isStale     bool   // whether systemd has yet to reload the unit's files
}

func (s KeylimeStart) check(name string) (err error) {
	switch {
	case s.Agent != nil:
		err = s.Agent.CheckStart()
	case s.isContainer:
		err = keylimeguard.CheckContainerFiles("/", s.project)
	}
	if err != nil {
		return fmt.Errorf("%w %s: %w", ErrUnsafeStart, name, err)
	}
	return nil
}

// DescribeKeylime returns how a service would start now.
func DescribeKeylime(ctx context.Context, c Controller) (KeylimeStart, error) {
	switch s := c.(type) {
	case *Unit:
		properties, err := s.properties(ctx)
		if err != nil {
			return KeylimeStart{}, err
		}
		return s.describeKeylime(properties)
	case *Process:
		return s.describeKeylime()
	}
	return KeylimeStart{}, nil
}

func (u *Unit) describeKeylime(properties map[string]any) (start KeylimeStart, err error) {
	if properties["LoadState"] != "loaded" || !startsAsRoot(properties) {
		return start, nil
	}
	agent := keylimeguard.Agent{Root: "/", Name: u.name, Programs: propertyPaths(properties["ExecStart"])}
	isPinFile := func(file string) bool { return path.Base(file) == keylimeguard.DropInName }
	hasPins := slices.ContainsFunc(propertyPaths(properties["DropInPaths"]), isPinFile)
	if u.isKeylimeAgent || hasPins || agent.IsDirect() || slices.Contains(keylimeguard.UsualUnits(), u.name) {
		if agent.Environment, err = u.readEnvironment(properties); err != nil {
			return start, err
		}
		agent.EnvironmentFiles = propertyPaths(properties["EnvironmentFiles"])
		return KeylimeStart{Agent: &agent, isStale: properties["NeedDaemonReload"] == true}, nil
	}
	// Sites have copies of the container units, and those of earlier builds do not run the script.
	start.isContainer = strings.Contains(fmt.Sprint(properties["ExecStartPre"]), "/usr/share/omen/keylime/check-files.sh") ||
		strings.Contains(fmt.Sprint(properties["Documentation"]), "/keylime-containers.")
	isCompose := slices.ContainsFunc(propertyValue[[]string](properties, "Environment"), func(v string) bool { return strings.HasPrefix(v, "OMEN_SERVICE=") })
	if start.isContainer && isCompose {
		start.project = strings.TrimPrefix(propertyValue[string](properties, "WorkingDirectory"), "!") // the prefix marks an optional directory
	}
	return start, nil
}

// startsAsRoot also returns true for an unknown user.
func startsAsRoot(properties map[string]any) bool {
	name := propertyValue[string](properties, "User")
	if name == "" {
		return true
	}
	user, err := account.ForRoot("/").Find(name)
	return err != nil || user.UID == 0
}

func (s *Process) describeKeylime() (KeylimeStart, error) {
	if s.spec.PinFile == "" || s.runAs.UID != 0 {
		return KeylimeStart{}, nil
	}
	pins, err := s.pins()
	return KeylimeStart{Agent: &keylimeguard.Agent{Root: s.spec.Root, Name: s.Name(), Programs: s.spec.Start[:1], Environment: pins}}, err
}

// pins returns the variables that a Keylime agent's start command gets.
func (s *Process) pins() ([]string, error) {
	if s.spec.PinFile == "" {
		return nil, nil
	}
	return keylimeguard.ReadPins(filepath.Join(s.spec.Root, s.spec.PinFile))
}

// PinKeylimeAgent pins each setting of a Keylime agent that has a usual value and no pin yet. It restarts
// nothing, and does nothing for any other service.
func PinKeylimeAgent(ctx context.Context, c Controller) error {
	start, err := DescribeKeylime(ctx, c)
	if err != nil || len(start.missingPins()) == 0 {
		return err
	}
	if s, isCommand := c.(*Process); isCommand {
		_, err := keylimeguard.AddPins(filepath.Join(s.spec.Root, s.spec.PinFile), start.missingPins())
		return err
	}
	if start.isStale { // the unit's files may set other values
		if err := DaemonReload(ctx); err != nil {
			return err
		}
		if start, err = DescribeKeylime(ctx, c); err != nil {
			return err
		}
	}
	missing := start.missingPins()
	if len(missing) == 0 {
		return nil
	}
	hasChanged, err := keylimeguard.PinUnit("/", c.Name(), missing)
	if err != nil || !hasChanged {
		return err
	}
	return DaemonReload(ctx)
}

func (s KeylimeStart) missingPins() []string {
	if s.Agent == nil {
		return nil
	}
	return s.Agent.MissingPins()
}
