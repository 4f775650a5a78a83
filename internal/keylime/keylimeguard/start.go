// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/service"
)

// ErrUnsafeStart means that root would obey a file that another user can write if the service started.
var ErrUnsafeStart = errors.New("refusing to restart")

// FindService is like [service.Find], but the controller calls [PrepareStart] before each restart. Any unit
// may turn out to be Keylime's, so omen-agent finds all services with this function.
func FindService(ctx context.Context, spec service.Spec) (service.Controller, error) {
	spec.Guard = guard{}
	return service.Find(ctx, spec)
}

// BeginRestart is like [service.BeginRestart], but calls [PrepareStart] first.
func BeginRestart(ctx context.Context, unit string) error {
	return service.BeginRestart(ctx, unit, guard{})
}

// guard implements [service.Guard].
type guard struct{}

// PrepareStart calls the function [PrepareStart].
func (guard) PrepareStart(ctx context.Context, c service.Controller) error {
	return PrepareStart(ctx, c)
}

// Environment returns the pins of a Keylime agent's start command.
func (guard) Environment(spec service.Spec) ([]string, error) {
	if spec.PinFile == "" {
		return nil, nil
	}
	return ReadPins(filepath.Join(spec.Root, spec.PinFile))
}

// CheckSafeStart returns [ErrUnsafeStart] if a restart of a Keylime agent, or of a Keylime server in one of
// Omen's container units, would be refused. It changes nothing, and assumes that missing pins can be written.
func CheckSafeStart(ctx context.Context, c service.Controller) error {
	start, err := DescribeStart(ctx, c)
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
func PrepareStart(ctx context.Context, c service.Controller) error {
	pinErr := PinService(ctx, c) // matters only if the check fails
	start, err := DescribeStart(ctx, c)
	if err != nil {
		return err
	}
	if err := start.check(c.Name()); err != nil {
		return errors.Join(err, pinErr)
	}
	return nil
}

// Start describes what root obeys when a service starts. It is zero for most services.
type Start struct {
	Agent *Agent // nil unless the service is a Keylime agent that starts as root

	pinFile     string // set if Agent has a start command instead of a unit
	isContainer bool   // whether the service runs from one of Omen's container units
	project     string // directory of its Compose project, if any
	isStale     bool   // whether systemd has yet to reload the unit's files
}

func (s Start) check(name string) (err error) {
	switch {
	case s.Agent != nil:
		err = s.Agent.CheckStart()
	case s.isContainer:
		err = CheckContainerFiles("/", s.project)
	}
	if err != nil {
		return fmt.Errorf("%w %s: %w", ErrUnsafeStart, name, err)
	}
	return nil
}

func (s Start) missingPins() []string {
	if s.Agent == nil {
		return nil
	}
	return s.Agent.MissingPins()
}

// DescribeStart returns how a service would start now.
func DescribeStart(ctx context.Context, c service.Controller) (Start, error) {
	launch, err := service.DescribeLaunch(ctx, c)
	if err != nil || !launch.AsRoot {
		return Start{}, err
	}
	if launch.IsUnit {
		return describeUnit(c.Name(), launch)
	}
	spec := launch.Spec
	if spec.PinFile == "" {
		return Start{}, nil
	}
	pinFile := filepath.Join(spec.Root, spec.PinFile)
	pins, err := ReadPins(pinFile)
	return Start{Agent: &Agent{Root: spec.Root, Name: c.Name(), Programs: launch.Programs, Environment: pins}, pinFile: pinFile}, err
}

func describeUnit(name string, launch service.Launch) (Start, error) {
	agent := Agent{Root: "/", Name: name, Programs: launch.Programs, EnvironmentFiles: launch.EnvironmentFiles}
	isConfiguredAgent := launch.Spec.PinFile != ""
	hasPins := slices.ContainsFunc(launch.DropIns, func(file string) bool { return path.Base(file) == DropInName })
	isAgent := isConfiguredAgent || hasPins || agent.IsDirect() || slices.Contains(UsualUnits(), name)
	if !isAgent {
		return describeOtherUnit(launch), nil
	}
	var err error
	if agent.Environment, err = launch.ReadEnvironment(); err != nil {
		return Start{}, err
	}
	return Start{Agent: &agent, isStale: launch.IsStale}, nil
}

// describeOtherUnit recognizes Omen's container units. Sites have copies of them, and those of earlier builds
// do not run the script.
func describeOtherUnit(launch service.Launch) Start {
	runsScript := strings.Contains(launch.PreCommands, "/usr/share/omen/keylime/check-files.sh")
	namesGuide := slices.ContainsFunc(launch.Documentation, func(url string) bool { return strings.Contains(url, "/keylime-containers.") })
	isContainerUnit := runsScript || namesGuide
	if !isContainerUnit {
		return Start{}
	}
	start := Start{isContainer: true}
	isCompose := slices.ContainsFunc(launch.Variables, func(v string) bool { return strings.HasPrefix(v, "OMEN_SERVICE=") })
	if isCompose {
		start.project = strings.TrimPrefix(launch.WorkingDirectory, "!") // the prefix marks an optional directory
	}
	return start
}

// PinService pins each setting of a Keylime agent that has a usual value and no pin yet. It restarts
// nothing, and does nothing for any other service.
func PinService(ctx context.Context, c service.Controller) error {
	start, err := DescribeStart(ctx, c)
	if err != nil || len(start.missingPins()) == 0 {
		return err
	}
	if start.pinFile != "" {
		_, err := AddPins(start.pinFile, start.missingPins())
		return err
	}
	if start.isStale { // the unit's files may set other values
		if err := service.DaemonReload(ctx); err != nil {
			return err
		}
		if start, err = DescribeStart(ctx, c); err != nil {
			return err
		}
	}
	missing := start.missingPins()
	if len(missing) == 0 {
		return nil
	}
	hasChanged, err := PinUnit("/", c.Name(), missing)
	if err != nil || !hasChanged {
		return err
	}
	return service.DaemonReload(ctx)
}
