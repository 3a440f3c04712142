package node

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin/config"
)

func (n *Node) registerBackupMetrics(context.Context, *config.Ports) error {
	n.metrics.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "codis_backup_last_success_timestamp_seconds", Help: "Completion time of the last verified backup, in Unix seconds; 0 if there is none.",
		}, func() float64 { return float64(n.store.State().Backup.At / 1000) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "codis_backup_max_age_seconds", Help: "Value of the setting backup-max-age.",
		}, func() float64 { return n.store.State().Settings.Duration("backup-max-age").Seconds() }),
	)
	return nil
}
