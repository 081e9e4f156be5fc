"""Compiles and deploys `TomcatApp.java`."""

import os

from harness import APPS, Lab, Service, request

# These options shorten the start of a JVM.
JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


def deploy(lab: Lab, name: str = "app", pods: int = 3, protocol: str = "http") -> Service:
    classes = lab.directory.parent / "classes"
    if not classes.exists():
        lab.run(["javac", *(f"-J{option}" for option in JVM_OPTIONS), "-d", classes, APPS / "TomcatApp.java"])
    command = ["java", *JVM_OPTIONS, "-cp", f"{classes}:{os.environ['CLASSPATH']}", "TomcatApp"]
    return lab.deploy(lambda pod: command, name, pods, protocol, ready=lambda pod: request(pod.address).status == 200)
