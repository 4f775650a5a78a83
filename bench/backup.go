// SPDX-License-Identifier: Apache-2.0

package main

import "context"

var backupMetrics = []namedMetric{
	{"backup_100_over_snapshot", atMost(2, "seconds of a backup for 100 hosts ÷ those of `bao operator raft snapshot save` and a copy of the databases")},
	{"backup_1000_over_snapshot", atMost(2, "the same for 1,000 hosts")},
	{"restore_100_over_snapshot", atMost(2, "seconds of a restore for 100 hosts ÷ those of `bao operator raft snapshot restore` and a copy of the databases")},
	{"restore_1000_over_snapshot", atMost(2, "the same for 1,000 hosts")},
}

// measureBackup runs the Go benchmark of package restore, which reports [backupMetrics].
func measureBackup(ctx context.Context, b *bench) (map[string]float64, error) {
	output, err := b.runGoBenchmark(ctx, "./internal/operator/restore", "BackupAndRestore", 1)
	if err != nil {
		return nil, err
	}
	return parseGoBenchmark(output, backupMetrics)
}
