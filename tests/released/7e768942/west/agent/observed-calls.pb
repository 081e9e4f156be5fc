®ÎË­4f
shopecho*X
H

shopecho?5
-spiffe://east.sealane.local/ns/shop/sa/clienteast(üßÎË­40üßÎË­4