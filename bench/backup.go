// SPDX-License-Identifier: Apache-2.0

package main

import "context"

var backupMetrics = []namedMetric{
	{"backup_100_over_snapshot", atMost(2, "seconds of a backup for 100 hosts ÷ those of `bao operator raft snapshot save`, `VACUUM INTO` and the same compressor")},
	{"backup_1000_over_snapshot", atMost(2, "the same for 1,000 hosts")},
	{"backup_100_database_mb", noTarget("MB of the verifier's database for 100 hosts")},
	{"backup_100_archive_mb", noTarget("MB of the `.zip` file for 100 hosts")},
	{"backup_1000_database_mb", noTarget("MB of the verifier's database for 1,000 hosts")},
	{"backup_1000_archive_mb", atMost(100, "MB of the `.zip` file for 1,000 hosts")},
	{"restore_100_over_snapshot", atMost(2, "seconds of a restore for 100 hosts ÷ those of `bao operator raft snapshot restore` and the databases' decompression")},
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
