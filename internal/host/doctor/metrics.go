// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"maps"
	"os"
	"slices"
)

// checkTextfile adds the failures that the daemon has recorded to the results of checkTextfileSetup.
// Only the daemon can tell what its sandbox allows.
func checkTextfile(ctx context.Context, env *checkEnv) []Result {
	results := checkTextfileSetup(ctx, env)
	if os.Geteuid() != 0 { // only root can read the record
		return results
	}
	outputs := env.agent.Outputs()
	file := env.config.Metrics.Textfile
	if failure := outputs.Textfile.FailureOf(file); failure != "" {
		const hint = "textfile in [metrics] must be in a writable directory, and no other program may use its name. After a change, run: " + reloadAndRestartCommand
		results = slices.DeleteFunc(results, func(r Result) bool { return r.Status == OK })
		results = append(results, problemResult(file, hint, "cannot write the metrics file: %s", failure)...)
	}
	for _, old := range slices.Sorted(maps.Keys(outputs.WrittenFiles)) {
		if failure := outputs.WrittenFiles[old]; failure != "" {
			const hint = "remove the file if it holds Omen's metrics, and then run: " + reloadAndRestartCommand
			results = append(results, problemResult(old, hint, "cannot remove this outdated metrics file: %s", failure)...)
		}
	}
	return results
}

func checkMetricsListener(_ context.Context, env *checkEnv) []Result {
	address := env.config.Metrics.Listen
	if address == "" {
		return notApplicable("listen is not set in [metrics]")
	}
	listener := env.agent.Outputs().Listener
	if listener.Target != address {
		return warningResult(address, reloadAndRestartCommand, "omen-agent has not been started with this address yet")
	}
	if listener.Failure != "" {
		return problemResult(address, "", "cannot serve metrics: %s", listener.Failure)
	}
	return okResult(address, "omen-agent was able to open the port")
}
