package topology

// Backup describes a verified backup.
type Backup struct {
	At       int64  `json:"at" doc:"Completion time in Unix milliseconds"`
	Location string `json:"location" doc:"Host and directory"`
}

// BackupDone records that a backup was written and verified.
type BackupDone struct {
	Location string `json:"location"`
}

func (BackupDone) typeName() string { return "backup-done" }
func (BackupDone) since() Format    { return 6 }

// describe adds no history entry, because frequent backups would push failovers out of the bounded history.
func (BackupDone) describe(*State) string { return "" }

func (b BackupDone) apply(s *State, c Command, _ uint64) *Error {
	if b.Location == "" {
		return refuse(CodeBadArg, "the backup's location is empty")
	}
	s.Backup = Backup{At: c.At, Location: clip(b.Location)}
	return nil
}
