# Sidekiq: immediate and scheduled jobs.
ENV["REDIS_URL"] = "redis://#{ENV.fetch("ADDR")}"
$stdout.sync = true
require "sidekiq"

class Work
  include Sidekiq::Job
  def perform(id) = $stdout.write("done #{id}\n")
end

if ARGV[0] == "worker"
  Sidekiq.configure_embed { |config| config.logger.level = :warn }.run
  sleep
end
puts "version #{Sidekiq::VERSION}"
$stdin.each_line(chomp: true) do |id|
  id.end_with?("5") ? Work.perform_in(1, id) : Work.perform_async(id)
  puts "sent #{id}"
end
