// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/util/clidoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type exportPoliciesCommand struct {
	Directory string `arg:"" placeholder:"DIRECTORY" help:"Directory to create. It must not exist."`
}

// Help returns the long description for "omen runtime-policy export --help".
func (*exportPoliciesCommand) Help() string {
	return `Writes each runtime policy in Keylime's verifier to the file NAME.json. The directory appears only when the
export is complete. The empty policies that Keylime creates for agents without a policy are left out. So are
the policies of hosts with attest_programs, which Omen builds itself.

Run it on the tenant's host, because it needs the tenant's certificate.`
}

func (*exportPoliciesCommand) Examples() []clidoc.Example {
	return []clidoc.Example{{Purpose: "Save all policies in the new directory policies", Command: "omen runtime-policy export policies"}}
}

// Run saves the policies.
func (c *exportPoliciesCommand) Run(s *session) error {
	if c.Directory == "" {
		return fmt.Errorf("%w: DIRECTORY is empty", errUsage)
	}
	result, err := runtimepolicy.Export(s.ctx, c.Directory)
	if err != nil {
		return err
	}
	if err := showResult(s, result, printExported); err != nil {
		return err
	}
	if len(result.Omitted) > 0 {
		return errhint.Errorf(`a name of up to 80 letters, digits, ".", "_" and "-" always works`,
			"the export lacks the runtime policies %q, because their names do not fit a URL or a file name", result.Omitted)
	}
	return nil
}

func printExported(w io.Writer, r runtimepolicy.Exported) {
	for _, name := range r.Policies {
		termsafe.Fprintf(w, "%s\texported\n", name)
	}
	termsafe.Fprintf(w, "Wrote %s to %s.\n", termsafe.Count(len(r.Policies), "file"), r.Directory)
}

type importPoliciesCommand struct {
	Directory string `arg:"" placeholder:"DIRECTORY" help:"Directory with a file NAME.json for each policy."`
	Yes       bool   `short:"y" help:"Replace the policies that differ from their files, without asking."`
}

// Help returns the long description for "omen runtime-policy import --help".
func (*importPoliciesCommand) Help() string {
	return `Checks all files, and then stores each as the runtime policy NAME in Keylime's verifier. If the verifier has a
different policy with that name, the command asks before it replaces that policy. It deletes no policy, and
clears no failed attestation. It exits with 10 if you keep a policy that differs from its file.

Run it on the tenant's host, because it needs the tenant's certificate.`
}

func (*importPoliciesCommand) Examples() []clidoc.Example {
	return []clidoc.Example{{Purpose: "Store the exported policies in a new verifier", Command: "omen runtime-policy import policies"}}
}

// importPoliciesOutput is the JSON output of "omen runtime-policy import".
type importPoliciesOutput struct {
	Policies []runtimepolicy.Imported `json:"policies"`
}

// Run stores the policies.
func (c *importPoliciesCommand) Run(s *session) error {
	var promptErr error // reported last, so that the missing policies are stored without a terminal too
	results, err := runtimepolicy.Import(s.ctx, c.Directory, func(name string, warnings []string) bool {
		printEach(s.stderr, "warning: %s\n", warnings)
		err := s.confirm(c.Yes, fmt.Sprintf("Replace the policy %q?", name))
		if err != nil && !errors.Is(err, errDeclined) {
			promptErr = err
		}
		return err == nil
	})
	if len(results) > 0 {
		if err := showResult(s, importPoliciesOutput{results}, printImported); err != nil {
			return err
		}
	}
	hasOutcome := func(outcome runtimepolicy.Outcome) bool {
		return slices.ContainsFunc(results, func(r runtimepolicy.Imported) bool { return r.Outcome == outcome })
	}
	switch {
	case err != nil:
		return err
	case hasOutcome(runtimepolicy.Refused):
		return errors.New("the import is incomplete, because the verifier has refused a policy")
	case promptErr != nil:
		return promptErr
	}
	return errorIfDifferent(hasOutcome(runtimepolicy.Kept))
}

func printImported(w io.Writer, output importPoliciesOutput) {
	for _, r := range output.Policies {
		switch r.Outcome {
		case runtimepolicy.Kept:
			termsafe.Fprintf(w, "%s\tkept, although the file differs\n", r.Policy)
		case runtimepolicy.Refused:
			termsafe.Fprintf(w, "%s\trefused: %s\n", r.Policy, r.Reason)
		case runtimepolicy.Skipped:
			termsafe.Fprintf(w, "%s\tskipped, because Omen builds a host's own policy\n", r.Policy)
		default:
			termsafe.Fprintf(w, "%s\t%s\n", r.Policy, r.Outcome)
		}
	}
}
