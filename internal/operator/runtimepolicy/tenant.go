// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"unicode/utf8"

	"funlab.casa/omen/internal/util/errhint"
)

// runTenant runs a keylime_tenant command on the named policy, and returns its output.
func runTenant(ctx context.Context, command, name string, args ...string) (string, error) {
	args = append([]string{"-c", command, "--runtime-policy-name", name}, args...)
	output, err := runTool(ctx, "keylime_tenant", args...)
	// The tenant prints the verifier's response as a Python dictionary, and logs to standard output.
	switch {
	case strings.Contains("\n"+output, "\n{'code': 404,"):
		return "", errhint.Errorf("to list the policies, run: keylime_tenant -c listruntimepolicy", "the verifier has no runtime policy %q", name)
	case strings.Contains("\n"+output, "\n{'code': 409,"):
		return "", errhint.Errorf(`choose another name, or extend the policy with "omen runtime-policy add"`, "the verifier already has a runtime policy %q", name)
	case errors.As(err, new(*exec.ExitError)):
		return "", errhint.Errorf("run this command as root on the tenant's host. To test the connection to the verifier, run: keylime_tenant -c listruntimepolicy",
			"%w%s", err, errorSuffix(output))
	}
	return output, err
}

// fetchPolicy returns the JSON of a policy in the verifier.
func fetchPolicy(ctx context.Context, name string) ([]byte, error) {
	output, err := runTenant(ctx, "showruntimepolicy", name)
	if err != nil {
		return nil, err
	}
	return extractPolicy(output)
}

// extractPolicy decodes the Python string literal in which keylime_tenant prints a policy.
func extractPolicy(output string) ([]byte, error) {
	_, rest, found := strings.Cut(output, "'runtime_policy': '")
	if !found {
		return nil, errors.New("found no policy in the output of keylime_tenant" + errorSuffix(output))
	}
	var policy []byte
	for !strings.HasPrefix(rest, "'") {
		char, _, tail, err := strconv.UnquoteChar(rest, '\'')
		if err != nil {
			return nil, fmt.Errorf("decode the policy that keylime_tenant printed: %w", err)
		}
		policy = utf8.AppendRune(policy, char)
		rest = tail
	}
	return policy, nil
}
