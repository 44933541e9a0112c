# The text of the page.
greeting: Hello
replicas: 2
image: busybox:1.37
