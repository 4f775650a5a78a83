// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"

	"funlab.casa/omen/internal/system/account"
)

// A Guard has a say in each start of a service.
type Guard interface {
	// PrepareStart runs before each restart. An error keeps the service as it is.
	PrepareStart(ctx context.Context, c Controller) error
	// Environment returns further variables for the start command of spec.
	Environment(spec Spec) ([]string, error)
}

func prepareStart(ctx context.Context, guard Guard, c Controller) error {
	if guard == nil {
		return nil
	}
	return guard.PrepareStart(ctx, c)
}

// A Launch describes how a service would start now.
type Launch struct {
	Spec     Spec     // from which the controller was found
	AsRoot   bool     // also true for an unknown user; false for a service that cannot start
	Programs []string // paths of the start commands

	// The following fields are set only for a unit.

	IsUnit           bool
	IsStale          bool // whether systemd has yet to reload the unit's files
	DropIns          []string
	EnvironmentFiles []string
	Variables        []string // from Environment=
	WorkingDirectory string
	PreCommands      string // ExecStartPre=, in a form that is good only for searching
	Documentation    []string

	// ReadEnvironment returns Variables, and the variables in EnvironmentFiles.
	ReadEnvironment func() ([]string, error)
}

// DescribeLaunch returns the zero value for a service that omen-agent does not start.
func DescribeLaunch(ctx context.Context, c Controller) (Launch, error) {
	switch s := c.(type) {
	case *Unit:
		return s.describeLaunch(ctx)
	case *Process:
		return Launch{Spec: s.spec, AsRoot: s.runAs.UID == 0, Programs: s.spec.Start[:1]}, nil
	}
	return Launch{}, nil
}

func (u *Unit) describeLaunch(ctx context.Context) (Launch, error) {
	properties, err := u.properties(ctx)
	if err != nil || properties["LoadState"] != "loaded" {
		return Launch{}, err
	}
	return Launch{
		Spec:             u.spec,
		AsRoot:           startsAsRoot(properties),
		Programs:         propertyPaths(properties["ExecStart"]),
		IsUnit:           true,
		IsStale:          properties["NeedDaemonReload"] == true,
		DropIns:          propertyPaths(properties["DropInPaths"]),
		EnvironmentFiles: propertyPaths(properties["EnvironmentFiles"]),
		Variables:        propertyValue[[]string](properties, "Environment"),
		WorkingDirectory: propertyValue[string](properties, "WorkingDirectory"),
		PreCommands:      fmt.Sprint(properties["ExecStartPre"]),
		Documentation:    propertyValue[[]string](properties, "Documentation"),
		ReadEnvironment:  func() ([]string, error) { return u.readEnvironment(properties) },
	}, nil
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

// guardEnvironment returns the variables that the guard adds to the start command.
func (s *Process) guardEnvironment() ([]string, error) {
	if s.spec.Guard == nil {
		return nil, nil
	}
	return s.spec.Guard.Environment(s.spec)
}
