# The client of Skep for Homebrew. It downloads the programs for servers when it needs them.
class Skep < Formula
  desc "Client of a container orchestrator that speaks the protocol of Docker Swarm"
  version "@VERSION@"
  license "Apache-2.0"

  on_macos do
    on_arm do
      url "@URL@/swarmctl-@VERSION@-macos-aarch64.tar.gz"
      sha256 "@macos-aarch64@"
    end
    on_intel do
      url "@URL@/swarmctl-@VERSION@-macos-x86_64.tar.gz"
      sha256 "@macos-x86_64@"
    end
  end

  on_linux do
    on_arm do
      url "@URL@/swarmctl-@VERSION@-linux-aarch64.tar.gz"
      sha256 "@linux-aarch64@"
    end
    on_intel do
      url "@URL@/swarmctl-@VERSION@-linux-x86_64.tar.gz"
      sha256 "@linux-x86_64@"
    end
  end

  def install
    bin.install "swarmctl"
    generate_completions_from_executable(bin/"swarmctl", "completion")
  end

  test do
    assert_match version.to_s, shell_output("#{bin}/swarmctl --version")
  end
end
