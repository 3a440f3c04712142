package admin

import (
	"codis/admin/internal/backend"
	"codis/admin/internal/importer"
	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
)

// These types are documented in the internal packages that define them.
type (
	Operation   = operation.Operation
	Takes       = operation.Takes
	Method      = operation.Method
	Arg         = operation.Arg
	SlotID      = operation.SlotID
	GroupID     = operation.GroupID
	JobID       = operation.JobID
	Addr        = operation.Addr
	Count       = operation.Count
	Keys        = operation.Keys
	Bytes       = operation.Bytes
	Seconds     = operation.Seconds
	Text        = operation.Text
	Notes       = operation.Notes
	List[T any] = operation.List[T]
	Level       = warning.Level
	Warning     = warning.Warning
	Subject     = warning.Subject
	Remedy      = warning.Remedy
	Alternative = warning.Alternative
	Observation = warning.Observation
	// NodeReport holds the problems that only a node itself can see.
	NodeReport = warning.NodeReport
	ErrorRate  = warning.ErrorRate
	Export     = importer.Export
	Import     = importer.Import
	Redis      = backend.Redis
)

// Values of Takes, Level and Export.Format.
const (
	TakesNodes    = operation.TakesNodes
	TakesServers  = operation.TakesServers
	TakesKeys     = operation.TakesKeys
	LevelNotice   = warning.LevelNotice
	LevelDegraded = warning.LevelDegraded
	LevelCritical = warning.LevelCritical
	LevelDown     = warning.LevelDown
	ExportFormat  = importer.ExportFormat
)

// Find returns the operation that a command invokes, and the remaining arguments.
func Find(operations []*Operation, args []string) (*Operation, []string, error) {
	return operation.Find(operations, args)
}

// Warnings derives the warnings of an observation, most severe first.
func Warnings(obs Observation) []Warning { return warning.Derive(obs) }

// SumErrors sums error rates by code and group, highest first.
func SumErrors(lists ...[]ErrorRate) List[ErrorRate] { return warning.SumErrors(lists...) }
