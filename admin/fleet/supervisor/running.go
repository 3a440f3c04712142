package supervisor

// Running reports whether a server runs in a directory under Root.
func Running(dir string) bool {
	_, running := directory(dir).process()
	return running
}
