// SPDX-License-Identifier: Apache-2.0

package load

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
)

// CPUTime returns the CPU time that the servers of a cluster and their plugins have used.
func CPUTime(c *baotest.Cluster) (sum time.Duration, err error) {
	for _, node := range c.Nodes {
		server, serverErr := node.ServerProcess()
		plugins, pluginsErr := node.PluginProcesses()
		if err := errors.Join(serverErr, pluginsErr); err != nil {
			return 0, err
		}
		for _, p := range append(plugins, server) {
			used, err := processCPUTime(p.PID)
			if err != nil {
				return 0, err
			}
			sum += used
		}
	}
	return sum, nil
}

// clockTick is the unit of the times in /proc/PID/stat on all architectures except Alpha and IA-64.
const clockTick = 10 * time.Millisecond

func processCPUTime(pid int) (time.Duration, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	return parseStat(string(text))
}

// parseStat returns the sum of user and system time, fields 14 and 15 of proc_pid_stat(5). It
// counts fields from the last parenthesis, because field 2 is the program name and may contain any
// character.
func parseStat(stat string) (time.Duration, error) {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) < 13 {
		return 0, errors.New("too few fields in the state of a process")
	}
	user, userErr := strconv.ParseUint(fields[11], 10, 48)
	system, systemErr := strconv.ParseUint(fields[12], 10, 48)
	return time.Duration(user+system) * clockTick, errors.Join(userErr, systemErr)
}
