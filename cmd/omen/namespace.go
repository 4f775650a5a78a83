// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// open connects to the fleet in OpenBao. See connect.
func (s *session) open(fleetFile string) *openbao.Client { return s.connect(fleetFile).FindMounts() }

// connect returns a client for the namespace of a fleet file. Commands without --file pass the default
// file, so that a suggested command such as "omen remove" acts on the same fleet as "omen apply".
func (s *session) connect(fleetFile string) *openbao.Client {
	s.connectedFile = cmp.Or(fleetFile, defaultFleetFile)
	namespace, err := s.selectNamespace(s.connectedFile)
	bao := openbao.Connect(s.ctx)
	if errors.Is(err, os.ErrPermission) && s.connectedFile == defaultFleetFile {
		err = s.assumeRootNamespace(bao)
	}
	bao.Fail(err)
	bao = bao.WithNamespace(namespace)
	s.clients = append(s.clients, bao)
	return bao
}

// assumeRootNamespace lets a user who may not read the default fleet file work in the root namespace, so
// that the file cannot prevent a quarantine. It returns an error if the file may belong to another fleet.
func (s *session) assumeRootNamespace(bao *openbao.Client) error {
	// After "sudo -u", the user often has no access to the current directory, and nothing suggests a file.
	if _, err := os.Lstat(defaultFleetFile); err == nil {
		if other := findFleetBelow(bao); other != "" {
			return errhint.Errorf("name the fleet's namespace in BAO_NAMESPACE. For the root namespace, run omen in another directory",
				"%w: you may not read %s, which may belong to the fleet in the namespace %q", errUsage, defaultFleetFile, other)
		}
	}
	termsafe.Fprintf(s.stderr, "note: using the root namespace, because you may not read %s in this directory. For another namespace, set BAO_NAMESPACE\n", defaultFleetFile)
	return nil
}

// findFleetBelow returns a namespace below that of bao in which the token can see a fleet, or "".
func findFleetBelow(bao *openbao.Client) string {
	for name := range bao.Child().Namespaces() {
		if bao.Child().WithNamespace(name).FindMounts().Err() == nil {
			return name
		}
	}
	return ""
}

// selectNamespace returns the namespace that the fleet file names, or else BAO_NAMESPACE.
func (s *session) selectNamespace(fleetFile string) (string, error) {
	variable := openbao.NamespaceVariable()
	named, err := s.readNamespace(fleetFile)
	switch {
	case named == nil && variable != "": // even if the file is damaged, so that it cannot prevent a quarantine
		return variable, nil
	case err != nil:
		return "", errhint.Errorf("correct the file, or name the fleet's namespace in BAO_NAMESPACE", "%w", err)
	case named == nil:
		return "", nil
	case variable == "" && named.Name != "":
		s.fileNamespace = named
	}
	return named.Name, named.CheckVariable(variable)
}

func (s *session) readNamespace(fleetFile string) (*fleet.Namespace, error) {
	if _, err := os.Lstat(fleetFile); errors.Is(err, os.ErrNotExist) { //nolint:gosec // the operator names the file
		return nil, nil
	}
	text, err := s.readFleetText(fleetFile)
	if err != nil {
		return nil, err
	}
	return fleet.ParseNamespace(fleetFile, text)
}

// fleetFileOf returns the value of the command's --file flag, or "" if it has none.
func fleetFileOf(parsed *kong.Context) string {
	for _, flag := range parsed.Flags() {
		if flag.Name == "file" {
			return flag.Target.String()
		}
	}
	return ""
}

// noteNamespace warns that suggested commands would act on another namespace. bao never reads the fleet
// file, and omen finds only the default file by itself.
func (s *session) noteNamespace(hasProblems bool) {
	switch n := s.fileNamespace; {
	case n == nil:
	case filepath.Clean(n.File) != defaultFleetFile:
		termsafe.Fprintf(s.stderr, "note: before you run other omen or bao commands for %s, run: %s\n", n.File, exportNamespace(n))
	case hasProblems:
		termsafe.Fprintf(s.stderr, "note: before you run bao commands for this fleet, run: %s\n", exportNamespace(n))
	}
}

func exportNamespace(n *fleet.Namespace) string {
	return "export BAO_NAMESPACE=" + termsafe.Quote(n.Name)
}
