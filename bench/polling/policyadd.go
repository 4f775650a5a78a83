// SPDX-License-Identifier: Apache-2.0

package polling

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"time"

	"funlab.casa/omen/bench/load"
)

const policyAdds = 9

// timePolicyAdds returns the median CPU time, in seconds, in which omen adds one program to a policy that no host uses.
func (f *fleet) timePolicyAdds(ctx context.Context) (float64, error) {
	const source = "/run/program.sha256"
	var seconds []float64
	for range policyAdds {
		checksum := fmt.Appendf(nil, "%x  /opt/shop/server\n", sha256.Sum256([]byte(rand.Text())))
		if err := f.spire.WriteFile(source, checksum, 0o644); err != nil {
			return 0, err
		}
		cmd := f.spire.Command(ctx, "omen", "runtime-policy", "add", policyName, source)
		if output, err := cmd.CombinedOutput(); err != nil {
			return 0, fmt.Errorf("omen runtime-policy add: %w\n%s", err, output)
		}
		seconds = append(seconds, (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds())
	}
	return load.Median(seconds), nil
}

// addOverNoHosts compares [fleet.timePolicyAdds], while the controller runs, with its result for an empty verifier.
func (f *fleet) addOverNoHosts(ctx context.Context, withoutHosts float64) (float64, error) {
	c, err := startController(f.spire, defaultPollInterval)
	if err != nil {
		return 0, err
	}
	if _, err := c.nextPoll(ctx); err != nil {
		return 0, err
	}
	withHosts, err := f.timePolicyAdds(ctx)
	if err != nil {
		return 0, err
	}
	fmt.Fprintf(os.Stderr, "bench: CPU seconds of omen runtime-policy add: %.3f with %d hosts, %.3f without\n", withHosts, f.agents, withoutHosts)
	return withHosts / withoutHosts, c.process.Stop(time.Minute)
}
